#!/bin/sh
# with_library.sh FOLDER: builds schedules.c as a library, and a stripped executable that only calls it.
set -e
cc -g -pthread -DLIBRARY -shared -fPIC -o "$1/libraces.so" "$(dirname "$0")/schedules.c"
echo 'int races(char *); int main(int count, char **words) { return races(words[1]); }' |
    cc -s -xc - -o "$1/schedules" -L"$1" -lraces -Wl,-rpath,"$1"
