# shellcheck shell=bash
# A directory has more names than one answer, and goes while the command waits for its reader.
admin retain cases --for 0
mkdir a/cases/large
seq -f a/cases/large/%0100g 1800 | xargs mkfifo
touch a/cases/later
admin expired cases --older-than 0 | { read -r; rm -r a/cases/large; cat >list; }
[[ $(grep -v /large/ list) == /cases/later ]]
