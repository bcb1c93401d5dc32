# shellcheck shell=bash
# collect: makes the directory `cases`. Each case has files of its own, one of them with two names.
collect() {
    local number
    for ((number = 1; number <= $(size 10 300); number++)); do
        mkdir -p "cases/$number"
        seq "$number" $((number + 10000)) >"cases/$number/image"
        echo "notes on case $number" >"cases/$number/notes"
        ln "cases/$number/image" "cases/$number/exhibit"
    done
    old cases
}
