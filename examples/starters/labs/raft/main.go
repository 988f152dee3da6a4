// One server of the Raft lab: `process <id> <n> <port>`.
//
// Your work goes where the TODOs are. They name the stages in ASSIGNMENT.md and the sections of the
// Raft paper. peers.go explains how to send messages and what it guarantees. Handlers run one at a time
// and must not block.
package main

import (
	"fmt"
	"log"
	"os"
	"strings"
	"time"
)

const tick = 50 * time.Millisecond

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: process <id> <n> <port>")
	}
	StartServer(Number(os.Args[1]), Number(os.Args[2]), Number(os.Args[3]))
	Run()
}

type Server struct {
	id, n   int
	chatLog []string // the committed words
	journal *Journal
	peers   *Peers
	master  *Master
}

func StartServer(id, n, port int) {
	s := &Server{id: id, n: n, journal: OpenJournal(id)}
	s.peers = NewPeers(id, s)
	s.master = NewMaster(port, s.onCommand)
	Every(tick, s.onTick)
	// TODO (persistence; Figure 2): Rebuild the term, the vote and the log from `s.journal.Recovered`.
}

func (s *Server) onCommand(line string) {
	words := strings.Split(line, " ")
	switch name, args := words[0], words[1:]; name {
	case "msg":
		s.submit(Number(args[0]), args[1])
	case "get":
		s.master.Send("chatLog " + strings.Join(s.chatLog, ","))
	case "crash":
		Crash()
	default:
		// The grader shows standard error when a test fails, so log anything unexpected.
		log.Printf("server %d: unknown command %q", s.id, line)
	}
}

func (s *Server) submit(mid int, word string) {
	// TODO (election; section 5.3): Append the message to the log, or forward it to the leader. Answer
	// `ack <mid> <index>` once it is committed. The master may send the same mid again.
	s.master.Send(fmt.Sprintf("ack %d 0", mid)) // placeholder
}

func (s *Server) OnMessage(sender int, message string) {
	// TODO (election, replication; sections 5.2 to 5.4): Handle RequestVote, AppendEntries and their
	// replies, which you send with `s.peers.Send`.
	// TODO (persistence): Record the term, the vote and log changes with `s.journal.Append` before you
	// reply.
}

func (s *Server) OnPeerUp(peer int) {
	// Raft does not need this event: the leader's next heartbeat reaches the peer.
}

func (s *Server) OnPeerDown(peer int) {
	// Raft does not need this event: it detects failures by timeouts, which also covers partitions.
}

func (s *Server) onTick() {
	// TODO (election; section 5.2): A leader sends heartbeats. Any other server starts an election when
	// its randomised timeout has passed. Before Go 1.20, call rand.Seed first, or all servers draw the same timeouts.
	// TODO (election): Messages can be lost. Forward unacknowledged messages to the leader again.
}
