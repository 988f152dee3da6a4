#!/bin/sh
# Checks shared files, addresses and the verbs of Compose in the project beside it, which must be up.
# It passes under Docker 20.10 too.
# shellcheck disable=SC2016,SC2254
# expect STATUS PATTERN ARGUMENT...
expect() {
    status=$1 pattern=$2
    shift 2
    said=$(docker compose --progress quiet "$@" 2>&1 </dev/null)
    found="$? $(printf %s "$said" | tr '\n\t' '  ')"
    case $found in
        "$status "$pattern) ;;
        *) echo "docker compose $*: $found" && failed=1 ;;
    esac
}
# says SERVICE PATTERN SCRIPT
says() { expect 0 "$2" exec -T "$1" sh -c "exec 2>&1; $3; true"; }
address() { says "$1" "*10.46.0.$2 $(docker compose exec -T "$1" cat /etc/hostname </dev/null)" 'cat /etc/hosts'; }

says first '' 'echo one >/data/file; mkfifo /data/pipe'
says second 'one one' 'cat /mnt/data/file /view/file'
says second '*Read-only file system' 'echo >/view/file'
says second 'two' 'cd /mnt/data; echo two >new; mv new file; cd ..; cat data/file'
says second '/view /' 'cd /view; pwd -P; cd ..; pwd -P'
says second '*cross-device*' 'ln /mnt/data/file /www/file'
says third 'two sown' 'cat /data/file /seed/file; ls /usr/share/seed'
says first '' 'echo new >/site/page; echo mine >/site/own/file'
says second 'new new' 'cat /page /www/page; ls /www/own'
says third 'mine' 'cat /site/own/file'

says first '' 'flock /data/file sleep 999 >/dev/null 2>&1 & sleep 1'
says second 'locked' 'flock -n /mnt/data/file id || echo locked'
says first '' 'near serve /data/socket >/dev/null 2>&1 & sleep 1; near watch /data >/tmp/seen 2>&1 & sleep 1'
says second 'pong' 'near dial /mnt/data/socket; : >/mnt/data/news'
says first 'news' 'sleep 1; cat /tmp/seen; cat /data/pipe >/tmp/piped 2>&1 & sleep 1'
says second '' 'echo through >/mnt/data/pipe; sleep 1'
says first 'through' 'cat /tmp/piped'
says first '*Permission denied*Permission denied*uid=0*' 'for it in /scratch /dev/shm /tools; do cp /bin/id $it; $it/id; done'
says first '*eth0 00000000 01002E0A 0003 *eth0 00002E0A 00000000 0001 0 0 0 00FFFFFF*' 'cat /proc/net/route'

address first 2 && address second 3
expect 0 '' kill first second
expect 0 '' up -d --no-deps second
expect 0 '' up -d --no-deps --wait --wait-timeout 30 first
address first 3 && address second 2
says third 'uid=0*new' 'agent 10.46.0.3 "id; cat /site/page"'
says second 'free refused' 'flock -n /mnt/data/file echo free; near dial /mnt/data/socket'

expect 0 '' config --quiet
expect 0 '*"name": "sharing"*' config --format json
expect 0 '*"Health":"healthy"*"Service":"first"*"State":"running"*' ps --format json first
expect 0 '*"PublishedPort":18080*' ps --format json second
expect 0 'NAME *sharing-first-1 *Up*(healthy)*' ps
expect 0 'first second third' ps --services --status running
expect 3 'two A=b' run --rm -T --no-deps -e A=b second sh -c 'cat /view/file; echo A=$A; echo run >/mnt/data/run; exit 3'
expect 0 'run' run --rm -T third 'cat /data/run'
expect 0 'a b' run --rm -T --no-deps --entrypoint 'echo a' third b
expect 1 '*' run --rm -T --no-deps first absent
expect 0 '*' cp first:/data/run copied
expect 0 '*' cp site third:/tmp
says third 'run' "ls /tmp/site/page >/dev/null && echo $(cat copied)"
expect 1 '*' cp first:/absent .
expect 0 '' up -d --force-recreate --no-deps third
says third 'two' 'ls /tmp; cat /data/file'

expect 0 '' down
expect 0 '' ps --all --quiet
expect 0 '' up --wait --remove-orphans --quiet-pull
says second 'two new' 'cat /view/file /page'
expect 0 '*' rm --stop --force second
expect 0 'first third' ps --services
expect 0 '' down --volumes
expect 0 '' up --wait
says third 'sown' 'ls /data; cat /seed/file'
exit "${failed:-0}"
