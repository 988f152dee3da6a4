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
# go.rs puts the flags for the order and the choice of tests in place of the next comment.
set -- test -v -count=1 "$@" # flags
# ovid reads the suite's standard output, and the XML of gotestsum. Any other output is copied for it.
read -r shell <"$own/shell"
read -r parent <"/proc/$PPID/comm"
# shellcheck disable=SC3013 # Dash, Bash and BusyBox have -ef.
if [ "$parent" = gotestsum ] || { [ -p "/proc/$$/fd/1" ] && [ "/proc/$$/fd/1" -ef "/proc/$shell/fd/1" ]; }; then
    exec go "$@"
fi
exec 8>&1
status=$({ { go "$@" 8>&- 9>&-; echo $? >&9; } | tee -a "$own/go-output" >&8; } 9>&1)
exit "${status:-1}"
