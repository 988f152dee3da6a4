#!/bin/sh
# Checks the statuses and the output of `docker`. It passes under Docker 20.10 too, with an image that has a shell.
# shellcheck disable=SC2016,SC2254
image=$1
# expect STATUS PATTERN ARGUMENT...
expect() {
    status=$1 pattern=$2
    shift 2
    said=$(docker "$@" 2>&1)
    found="$? $said"
    case $found in
        "$status "$pattern) ;;
        *) echo "docker $*: $found" && failed=1 ;;
    esac
}
state() { expect 0 "$2" inspect -f '{{.State.Status}} {{.State.ExitCode}}' "$1"; }
address() { expect 0 "$2" inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}' "$1"; }
polite='trap "echo bye; exit 3" TERM; echo "hello $WHO"; sleep 999 & wait'

expect 0 '????????????*' network create --subnet=10.44.0.0/24 inner
expect 1 '*name inner already exists' network create inner
expect 1 '*Pool overlaps*' network create --subnet 10.44.0.0/16 wide
expect 0 '*' network create -d bridge --subnet 10.45.0.0/24 outer
expect 0 inner network ls -f name=inn --format '{{.Name}}'
expect 0 '????????????*' run -d --name one --net inner -p 7001:80 -e=WHO=a=b -l k=v -h first "$image" sh -c "$polite"
expect 0 '*' container create --rm --name two --network inner --ip 10.44.0.9 "$image" sh -c 'trap "" TERM; sleep 999'
state two 'created 0'
expect 0 two start two
expect 125 '*"/one" is already in use*' run -d --name one "$image" true
expect 125 '*port is already allocated*' run -d --rm -p 7001:81 --net inner "$image" true
expect 125 '*Address already in use*' run -d --rm --net inner --ip 10.44.0.9 "$image" true
expect 125 '*Invalid address*' run -d --rm --net inner --ip 10.46.0.9 "$image" true
expect 125 '*network absent not found*' run -d --rm --net absent "$image" true
expect 0 'two running?one running' ps -a --format '{{.Names}} {{.State}}'
expect 0 one container ls -f label=k=v -f 'name=^/?o' --format '{{.Names}}'
expect 0 'CONTAINER ID*NAMES*Up*7001->80/tcp*one' ps
expect 0 '0.0.0.0:7001*' port one 80
address one '10.44.0.2 '
expect 0 '' network connect outer one
address one '10.44.0.2 10.45.0.2 '
expect 1 '*already exists in network outer' network connect outer one
expect 0 '' network disconnect outer one
expect 1 '*is not connected to*' network disconnect outer one
expect 1 '*has active endpoints' network rm inner

expect 7 "first a=b ' %s \$(x) é" exec -e "X=' %s \$(x) é" one sh -c 'echo $HOSTNAME $WHO $X; exit 7'
expect 0 '' exec -i one sh -c 'cat >/tmp/kept' <<INPUT
note
INPUT
expect 0 one pause one
state one 'paused 0'
expect 1 '*is paused*' exec one true
expect 1 '*already paused' pause one
expect 0 one unpause one
expect 1 '*cannot remove a running container*' rm one
expect 0 one stop one
state one 'exited 3'
expect 0 one stop one
expect 1 '*is not running' kill one
expect 1 '*is not running' exec one true
expect 0 one restart one
expect 0 note exec one cat /tmp/kept
expect 0 one kill -s TERM one
expect 0 3 wait one
expect 0 'hello a=b?bye?hello a=b?bye' logs -f one
expect 0 bye logs --tail 1 one
expect 0 one start one
expect 1 'one*No such container: three' kill one three
state one 'exited 137'
expect 0 two restart -t 1 two
expect 0 two stop --time 1 two
expect 0 one rm one
expect 0 '*' rm -f one
expect 1 '*requires*' rm -f
expect 1 '*No such object: one' inspect one

expect 5 'early?late' run --rm --net none "$image" sh -c 'echo early; sleep 1; [ -e /tmp/kept ] || echo late; exit 5'
expect 0 '*' run -d --name again --net none --restart on-failure:2 "$image" sh -c 'echo try; exit 4'
sleep 5
expect 0 'try?try?try' logs again
state again 'exited 4'
expect 0 '????????????' rm "$(docker ps -aq)"
expect 0 'inner?outer' network rm inner outer
exit "${failed:-0}"
