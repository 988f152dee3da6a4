#!/bin/sh
# Comes before `go` in the PATH of a script, so that `go test` runs every test and names it. The script's own
# flags come later, and so override these.
own=${0%/*}
rest=:$PATH:
while :; do
    case $rest in
    *:"$own":*) rest=${rest%%:"$own":*}:${rest#*:"$own":} ;;
    *) break ;;
    esac
done
rest=${rest#:}
PATH=${rest%:}
if [ "${1-}" = -C ] && [ $# -gt 2 ]; then
    cd -- "$2" || exit
    shift 2
fi
[ "${1-}" = test ] || exec go "$@"
shift
# -C must be the first flag.
case ${1-} in
-C)
    cd -- "$2" || exit
    shift 2
    ;;
-C=*)
    cd -- "${1#-C=}" || exit
    shift
    ;;
esac
# The flags for the order and the choice of tests are appended to this line.
exec go test -v -count=1 "$@"
