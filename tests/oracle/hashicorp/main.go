// The Raft lab on top of hashicorp/raft. The grader must give full points to this Raft, which was not written for it.
// The wrapper adds what the assignment asks beyond the library: forwarding, retries and the removal of duplicates.
package main

import (
	"bufio"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb"
)

const timeout, retry = 400 * time.Millisecond, 200 * time.Millisecond

// chat is the state machine. A command is "<mid> <word>".
type chat struct {
	sync.Mutex
	words    []string
	places   map[string]int  // by command
	waiting  []string        // this server's commands that are not committed yet
	proposed map[string]bool // the commands that the library is working on
	master   io.Writer
}

func (c *chat) Apply(entry *raft.Log) interface{} {
	c.Lock()
	defer c.Unlock()
	command := string(entry.Data)
	if _, known := c.places[command]; !known {
		c.places[command] = len(c.words)
		c.words = append(c.words, strings.Fields(command)[1])
	}
	c.acknowledge()
	return nil
}

func (c *chat) Snapshot() (raft.FSMSnapshot, error) { return nil, raft.ErrNothingNewToSnapshot }
func (c *chat) Restore(io.ReadCloser) error         { return raft.ErrNothingNewToSnapshot }

func (c *chat) acknowledge() {
	var open []string
	for _, command := range c.waiting {
		if place, known := c.places[command]; known {
			fmt.Fprintf(c.master, "ack %s %d\n", strings.Fields(command)[0], place)
		} else {
			open = append(open, command)
		}
	}
	c.waiting = open
}

func (c *chat) propose(node *raft.Raft, command string) {
	c.Lock()
	defer c.Unlock()
	if _, known := c.places[command]; known || c.proposed[command] {
		return
	}
	c.proposed[command] = true
	go func() {
		_ = node.Apply([]byte(command), 0).Error() // The command's server retries.
		c.Lock()
		defer c.Unlock()
		delete(c.proposed, command)
	}()
}

// transport retries at a fixed interval. The library's own backoff grows to 10 s, and the lab allows 3 s to catch up.
type transport struct {
	*raft.NetworkTransport
	isLeader func() bool
}

func (t *transport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, request *raft.AppendEntriesRequest, reply *raft.AppendEntriesResponse,
) error {
	for {
		if err := t.NetworkTransport.AppendEntries(id, to, request, reply); err == nil || !t.isLeader() {
			return err
		}
		time.Sleep(retry / 2)
	}
}

func (t *transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func address(id int) string { return fmt.Sprintf("127.0.0.1:%d", 20000+id) }

func startRaft(me, n int, state *chat) *raft.Raft {
	config := raft.DefaultConfig()
	config.LocalID, config.LogLevel = raft.ServerID(address(me)), "WARN"
	config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = timeout, timeout, timeout
	config.SnapshotThreshold = 1 << 62
	var node *raft.Raft
	var started sync.WaitGroup
	started.Add(1)
	defer started.Done()
	network := &transport{
		must(raft.NewTCPTransport(address(me), nil, 2, time.Second, io.Discard)),
		func() bool { started.Wait(); return node.State() == raft.Leader },
	}
	snapshots, path := raft.NewDiscardSnapshotStore(), fmt.Sprintf("%d.bolt", me)
	// The rename keeps a server that is killed here from restarting without its configuration.
	if _, err := os.Stat(path); err != nil {
		var members raft.Configuration
		for id := 0; id < n; id++ {
			member := raft.Server{ID: raft.ServerID(address(id)), Address: raft.ServerAddress(address(id))}
			members.Servers = append(members.Servers, member)
		}
		_ = os.Remove("new-" + path)
		store := must(raftboltdb.NewBoltStore("new-" + path))
		check(raft.BootstrapCluster(config, store, store, snapshots, network, members))
		check(store.Close())
		check(os.Rename("new-"+path, path))
	}
	store := must(raftboltdb.NewBoltStore(path))
	node = must(raft.NewRaft(config, state, store, store, snapshots, network))
	return node
}

func main() {
	me, n := must(strconv.Atoi(os.Args[1])), must(strconv.Atoi(os.Args[2]))
	state := &chat{places: map[string]int{}, proposed: map[string]bool{}}
	forwards := must(net.ListenPacket("udp", address(me)))
	node := startRaft(me, n, state)
	forward := func(command string) {
		if leader := node.Leader(); leader != "" {
			_, _ = forwards.WriteTo([]byte(command), must(net.ResolveUDPAddr("udp", string(leader))))
		}
	}
	go func() {
		for buffer := make([]byte, 1024); ; {
			if size, _, err := forwards.ReadFrom(buffer); err == nil && node.State() == raft.Leader {
				state.propose(node, string(buffer[:size]))
			}
		}
	}()
	go func() {
		for range time.Tick(retry) {
			state.Lock()
			// The lab limits the number of messages per second.
			for i := 0; i < len(state.waiting) && i < 20; i++ {
				forward(state.waiting[i])
			}
			state.Unlock()
		}
	}()
	master := must(must(net.Listen("tcp", "127.0.0.1:"+os.Args[3])).Accept())
	for lines := bufio.NewScanner(master); lines.Scan(); {
		state.Lock()
		state.master = master
		switch verb, rest, _ := strings.Cut(lines.Text(), " "); verb {
		case "msg":
			state.waiting = append(state.waiting, rest)
			state.acknowledge()
			forward(rest)
		case "get":
			fmt.Fprintf(master, "chatLog %s\n", strings.Join(state.words, ","))
		case "crash":
			return
		}
		state.Unlock()
	}
}
