# shellcheck shell=bash
# Both mounts map the array at once and change alternate rows, which share pages. A mapping does
# not show what another mount writes later, so each round maps the file anew.
work() {
    mkdir keep
    python3-research - "$(size 4 20)" "$(size 100 200)" "$PWD" "$OTHER" <<'END'
import sys, numpy
rounds, step = map(int, sys.argv[1:3])
paths = [f"{folder}/keep/array" for folder in sys.argv[3:]]
expected = numpy.zeros((rounds * step, 300), "i8")
open(paths[0], "x").close()
for n in range(1, rounds + 1):
    # A larger shape extends the file.
    maps = [numpy.memmap(path, "i8", "r+", shape=(n * step, 300)) for path in paths]
    change = numpy.random.default_rng(n).integers(1 << 40, size=(n * step, 300))
    expected[: n * step] += change
    for side in (0, 1):
        maps[side][(n + side) % 2 :: 2] += change[(n + side) % 2 :: 2]
    while maps:
        maps.pop().flush()
    for path in paths:
        assert (numpy.memmap(path, "i8", "r") == expected[: n * step].ravel()).all(), (n, path)
    print(n, expected.sum())
END
}
