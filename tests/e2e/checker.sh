# shellcheck shell=bash
# shellcheck disable=SC2016 # `after` evaluates its first argument
# Checks changed copies of the kept receipt with bftfs-check-receipt.
mkdir temporary
export TMPDIR=$PWD/temporary
option='' needed=2 end='' as=()
check() {
    "${as[@]}" bash -c "$(<"$PACKAGE"/../../scripts/bftfs-check-receipt)" checker ${option:+"$option"} \
        signers "$needed" "$(<id)" receipt "copy$end"
}
# after CHANGE STATUS TEXT...: the check of a fresh copy ends so, and prints only plain text.
after() (
    cd "$(mktemp -dp .)" || exit
    tar xf "$PACKAGE"/receipt-1.tar.gz
    eval "$1"
    status=0
    said=$(set +x; check 2>&1) || status=$?
    [[ $status == "$2" && $said != *[^$'\n'\ -~]* ]]
    [[ $status == 0 || $said != *'signed by'* ]]
    [[ $status == 1 || $said != *REFUSED* ]]
    for text in "${@:3}"; do [[ $'\n'$said$'\n' == *"$text"* ]]; done
)
whole=$'Z\ntree /audit/case\\x2017\nsigned by east north\n'
names='REFUSED: other names, types or sizes'

# The option changes none of these.
for option in '' --present; do
    after : 0 $'\ntime 2' "$whole"
    after 'echo First >copy/log' 1 $'\nREFUSED: other contents\nchanged \'./log\'\n'
    after 'echo >>copy/log' 1 "$names" "changed './log'"
    after 'for name in copy/sub/*; do tr -c x x <"$name" >x; cp x "$name"; done' 1 \
        "changed \$'./sub/\\n'" "changed \$'./sub/\\001" '0 missing, 0 extra, 4 changed'
    after 'mv copy/log copy/log2' 1 "$names" "extra './log2'" '1 missing, 1 extra, 0 changed'
    after $': >copy/\e' 1 "extra \$'./\\E'"
    after 'ln -sf log copy/link' 1 "changed './link'"
    after 'mv copy/log .; ln -s ../log copy' 1 "changed './log'"
    after 'mv copy/sub .; ln -s ../sub copy' 1 "changed './sub'" '4 missing'
    after 'rm copy/log; mkfifo copy/log' 1 "changed './log'"
    after $'mkdir "copy\n"; end="\n"' 1 REFUSED '10 missing'
    after 'find copy -type f -delete' 1 REFUSED '6 missing'
    for list in entries SHA256SUMS authors; do
        after "echo >>receipt/$list" 1 "a list was changed: '$list'"
    done
    after 'sed -i 3s/2/1/ receipt/statement' 1 '0 of 2' 'it signs another statement'
    after 'printf %064d 0 >id' 1 'another format or cluster'
done

option=--present
after 'rm copy/log; rmdir copy/empty' 3 \
    $'x2017\nINCOMPLETE: 2 missing; only 5 of 6 files are proved, by east north\n'
after 'rm copy/sub.x; echo First >copy/log' 1 $'changed \'./log\'\n1 missing, 0 extra, 1 changed'
option=''
after 'rmdir copy/empty' 1 "$names" "missing './empty'"
after 'rm copy/sub.x "copy/sub/a b"; touch copy/.DS_Store; echo First >copy/log' 1 "$names
missing './sub.x'
missing './sub/a b'
extra './.DS_Store'
changed './log'
2 missing, 1 extra, 1 changed
"

north="'north.sig' does not count:"
after 'cp receipt/{east,north}.sig' 1 '1 of 2' "$north SIGNERS-FILE does not list its key"
after 'truncate -s 2M receipt/north.sig' 1 '1 of 2' "$north it is too large"
after 'echo counts >receipt/north.sig' 1 '1 of 2' "$north ssh-keygen says"
after 'sed -i s/^north/east/ signers' 1 '1 of 2' "$north SIGNERS-FILE has no line"
after $'touch receipt/{\e,@,\\*,\'$(false)]\'}.sig' 0 "\$'\\E.sig' does not count" "$whole"
after 'sed -i "s/$/\r/" receipt/statement' 1 '0 of 2' "'statement' has got carriage returns"
after 'sed -i "1{p;s/^east/west/}" signers' 1 'listed twice'
after 'sed -i "s/$/\r/; 1s/^/\xef\xbb\xbf\r\n/" signers receipt/*.sig' 0 "$whole"
after 'truncate -s -1 signers' 0 "$whole"
after needed=3 1 '2 of 3'
after needed=0 2 usage
after 'sed -i "s/.*/\U&\r/" id' 0 "$whole"
for edit in 's/.*/"&"/' 's/.$//' 's/.$/o/'; do
    after "sed -i '$edit' id" 2 'CLUSTER-ID is not 64 hexadecimal digits'
done

# respells: sha256sum prints names as that of uutils does, without bytes that are not UTF-8.
respells() {
    mkdir bin
    printf '#!/bin/bash\n%q "$@" | tr "\\200-\\377" "?"\n' "$(command -v sha256sum)" >bin/sha256sum
    chmod +x bin/sha256sum
    PATH=$PWD/bin:$PATH
}
after respells 0 "$whole"
after 'respells; echo First >copy/log' 1 '0 missing, 0 extra, 1 changed'
after option=--all 2 usage
after end=/log 2 'COPY-DIR is not a directory'

# breaks TOOL CALL: from that call on, the tool does its work and then fails.
breaks() {
    mkdir -p bin
    printf '#!/bin/bash\n%q "$@" || exit\necho >>%q\nmapfile calls <%q\n((${#calls[@]} < %d))\n' \
        "$(command -v "$1")" "$PWD/calls" "$PWD/calls" "$2" >"bin/$1"
    chmod +x "bin/$1"
    PATH=$PWD/bin:$PATH
}
for tool in find sed sort comm xargs sha256sum tr stat; do
    for call in 1 2; do after "breaks $tool $call" 2 'no verdict'; done
done
after 'breaks sha256sum 5' 2 'no verdict'
after 'breaks ssh-keygen 2' 2 "$north it cannot be checked" 'no verdict'
after 'breaks ssh-keygen 2; needed=1' 0 "$north it cannot be checked" $'signed by east\n'
((EUID != 0)) || as=(setpriv '--bounding-set=-dac_override,-dac_read_search')
for name in copy/log 'copy/sub/?*' copy/empty receipt/{north.sig,statement,entries} signers; do
    after "chmod 0 $name" 2 'no verdict'
done
rmdir temporary
