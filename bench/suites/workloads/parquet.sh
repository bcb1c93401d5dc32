# shellcheck shell=bash
# A data set grows by files. Readers skip names that begin with a dot, so a part is written under
# such a name and then renamed.
work() {
    mkdir keep
    python3-research - "$(size 6 30)" "$(size 20000 50000)" "$PWD/keep" "$OTHER/keep" <<'END'
import os, sys, numpy, pyarrow, pyarrow.parquet as parquet
parts, rows = map(int, sys.argv[1:3])
values = numpy.random.default_rng(1).integers(1 << 40, size=parts * rows)
table = pyarrow.table({"id": numpy.arange(parts * rows), "value": values})
for n in range(parts):
    writer, reader = sys.argv[3 + n % 2], sys.argv[4 - n % 2]
    parquet.write_table(table.slice(n * rows, rows), f"{writer}/.new", row_group_size=rows // 4)
    os.rename(f"{writer}/.new", f"{writer}/{n:03}.parquet")
    read = parquet.read_table(reader, memory_map=n % 3 == 0)
    assert read.equals(table.slice(0, (n + 1) * rows)), n
    last = parquet.read_table(reader, columns=["value"], filters=[("id", ">=", n * rows)])
    print(read.num_rows, last.num_rows, last["value"].to_numpy().sum())
END
}
