# shellcheck shell=bash
# append_rows [ROWS]: with chunks of so many rows, or those that h5py chooses.
# HDF5 takes a flock without waiting, so each open needs the last close to have released it.
append_rows() {
    python3-research - "$(size 6 200)" "${1:-}" "$PWD/data.h5" "$OTHER/data.h5" <<'END'
import sys, h5py, numpy
rounds, paths = int(sys.argv[1]), sys.argv[3:]
chunks = (int(sys.argv[2]), 16384) if sys.argv[2] else True
rows = numpy.random.default_rng(1).integers(1 << 20, size=(rounds, 16384))
with h5py.File(paths[1], "w") as file:
    file.create_dataset(
        "rows", (0, 16384), "i8", maxshape=(None, 16384), chunks=chunks, fletcher32=True
    )
for n in range(rounds):
    with h5py.File(paths[n % 2], "r+") as file:
        file["rows"].resize(n + 1, axis=0)
        file["rows"][n] = rows[n]
        file.create_group(f"runs/{n}").attrs["sum"] = rows[n].sum()
    with h5py.File(paths[1 - n % 2], "r") as file:
        assert (file["rows"][n] == rows[n]).all(), n
        print(file["rows"].shape, len(file["runs"]), file[f"runs/{n}"].attrs["sum"])
for path in paths:
    with h5py.File(path, "r") as file:
        assert numpy.array_equal(file["rows"], rows), path
END
}
