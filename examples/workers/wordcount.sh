#!/bin/sh
# Counts words: a worker for peerdisco in plain shell. docs/worker-protocol.md describes the frames.
#
#   peerdisco worker run examples/workers/wordcount.sh README.md
#
# The map writes lines `word<tab>count` to one of two labels, and each label has a reduce that adds
# up. Both output streams of a worker belong to the protocol, so errors of tools go to a file.

export LC_ALL=C
exec 3>&1 2>errors

say() { # name, payload
    printf '%s %d %s\n' "$1" "${#2}" "$2" >&3
}

ask() { # name, payload; sets $reply
    say "$1" "$2"
    read -r reply || exit 1
}

write() { # label, file
    [ ! -s "$2" ] || ask OUTPUT "[$1,\"$2\",$(wc -c <"$2" | tr -d ' ')]"
}

path_of() { # a file:// URL, in which %20 stands for a blank, and so on
    printf '%s\n' "${1#file://}" | awk -F % '
        BEGIN { for (n = 1; n < 256; n++) byte[sprintf("%02X", n)] = sprintf("%c", n) }
        { printf "%s", $1
          for (n = 2; n <= NF; n++) printf "%s%s", byte[substr($n, 1, 2)], substr($n, 3) }'
}

ask WORKER "{\"version\":\"1.1\",\"pid\":$$}"
ask TASK '""'
stage=$(printf '%s' "$reply" | sed 's/.*"stage":"\([^"]*\)".*/\1/')
ask INPUT '""'

: >input
for url in $(printf '%s' "$reply" | grep -o ',"file://[^"]*' | cut -c 3-); do
    cat "$(path_of "$url")" >>input || {
        say ERROR "\"cannot read $url\""
        exit 1
    }
done

case $stage in
map)
    tr -cs 'A-Za-z' '\n' <input | tr 'A-Z' 'a-z' | sort | uniq -c |
        awk 'NF == 2 { print $2 "\t" $1 > ($2 < "n" ? "part-0" : "part-1") }'
    write 0 part-0
    write 1 part-1
    ;;
reduce)
    awk -F '\t' '{ counts[$1] += $2 } END { for (word in counts) print word "\t" counts[word] }' \
        input | sort >counts
    write 0 counts
    ;;
*)
    say FATAL "\"there is no stage $stage\""
    exit 1
    ;;
esac
say DONE '""'
