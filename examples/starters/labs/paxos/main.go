// One server of the Paxos lab: `process <id> <n> <port>`.
//
// Your work goes where the TODOs are. Their numbers refer to "What your servers promise" in
// ASSIGNMENT.md. peers.go explains how to send messages and what it guarantees. Handlers run one at a
// time and must not block.
package main

import (
	"fmt"
	"log"
	"os"
	"strings"
	"time"
)

const tick = 100 * time.Millisecond

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: process <id> <n> <port>")
	}
	StartServer(Number(os.Args[1]), Number(os.Args[2]), Number(os.Args[3]))
	Run()
}

type Server struct {
	id, n           int
	chatLog         []string // the chosen words, up to the first gap
	crashPoint      string   // the name of the master's command, or ""
	crashRecipients []int
	journal         *Journal
	peers           *Peers
	master          *Master
}

func StartServer(id, n, port int) {
	s := &Server{id: id, n: n, journal: OpenJournal(id)}
	s.peers = NewPeers(id, s)
	s.master = NewMaster(port, s.onCommand)
	Every(tick, s.onTick)
	// TODO (promise 5): Rebuild the acceptor's state and the log from `s.journal.Recovered`.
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
	case "crashP1a", "crashP2a", "crashDecision", "crashAfterP1b", "crashAfterP2b":
		// TODO (promise 7): Call `Crash()` when the server reaches this point. Messages that you have
		// sent to other servers still arrive.
		s.crashPoint, s.crashRecipients = name, Numbers(args)
	default:
		// The grader shows standard error when a test fails, so log anything unexpected.
		log.Printf("server %d: unknown command %q", s.id, line)
	}
}

func (s *Server) submit(mid int, word string) {
	// TODO (promises 2, 3 and 4): Get the message chosen for a slot, unless it is in the log already.
	// Then answer `ack <mid> <slot>`.
	s.master.Send(fmt.Sprintf("ack %d 0", mid)) // placeholder
}

func (s *Server) OnMessage(sender int, message string) {
	// TODO (promises 1, 2 and 6): Handle P1a, P1b, P2a, P2b and decisions, which you send with
	// `s.peers.Send`. Record a promise or vote with `s.journal.Append` before you reply.
}

func (s *Server) OnPeerUp(peer int) {
	// Optional: help the peer to catch up without waiting for the next tick.
}

func (s *Server) OnPeerDown(peer int) {
	// Optional: a hint that the peer may have crashed. A partition or a pause is not reported here.
}

func (s *Server) onTick() {
	// TODO (promises 1 and 3): Messages can be lost (see "Fault model"). Repeat unanswered requests,
	// replace a silent leader, and ask for decisions that this server has missed.
}
