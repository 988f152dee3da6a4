// One server of the three-phase commit lab: `process <id> <n> <port>`.
//
// Your work goes where the TODOs are. Their numbers refer to "What your servers promise" in
// ASSIGNMENT.md. peers.go explains how to send messages and what it guarantees. Handlers run one at a
// time and must not block.
package main

import (
	"log"
	"os"
	"strings"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: process <id> <n> <port>")
	}
	StartServer(Number(os.Args[1]), Number(os.Args[2]), Number(os.Args[3]))
	Run()
}

type Server struct {
	id, n           int
	playlist        map[string]string
	crashPoint      string // the name of the master's command, or ""
	crashRecipients []int
	journal         *Journal
	peers           *Peers
	master          *Master
}

func StartServer(id, n, port int) {
	s := &Server{id: id, n: n, playlist: map[string]string{}, journal: OpenJournal(id)}
	s.peers = NewPeers(id, s)
	s.master = NewMaster(port, s.onCommand)
	// TODO (promises 3, 5 and 6): Rebuild the state from `s.journal.Recovered`. Then find the
	// coordinator, or become it and tell the master `coordinator <id>`. No peer is up yet: wait with
	// `After` before you conclude that this server is alone.
}

func (s *Server) onCommand(line string) {
	words := strings.Split(line, " ")
	switch name, args := words[0], words[1:]; name {
	case "add":
		s.beginTransaction(args[0], args[1])
	case "delete":
		s.beginTransaction(args[0], "")
	case "get":
		url, ok := s.playlist[args[0]]
		if !ok {
			url = "NONE"
		}
		s.master.Send("resp " + url)
	case "crash":
		Crash()
	case "crashBeforeVote", "crashAfterVote", "crashAfterAck",
		"crashVoteREQ", "crashPartialPreCommit", "crashPartialCommit":
		// TODO (promise 7): Call `Crash()` at this step of the next transaction. Messages that you have
		// sent by then still arrive.
		s.crashPoint, s.crashRecipients = name, Numbers(args)
	case "vote":
		// The tests never send this command.
	default:
		// The grader shows standard error when a test fails, so log anything unexpected.
		log.Printf("server %d: unknown command %q", s.id, line)
	}
}

// beginTransaction adds the song, or deletes it if the URL is empty.
func (s *Server) beginTransaction(song, url string) {
	// TODO (promises 1 and 2): Run the vote, pre-commit and commit phases with `s.peers.Up()`. Then
	// answer `ack commit` or `ack abort`.
	s.master.Send("ack abort") // placeholder
}

func (s *Server) OnMessage(sender int, message string) {
	// TODO (promises 1, 2, 4 and 5): Handle the messages that you send with `s.peers.Send`. Record a vote
	// or decision with `s.journal.Append` before you send it.
}

func (s *Server) OnPeerUp(peer int) {
	// TODO (promises 5 and 6): The peer or this server has just started. One of them may have to catch
	// up.
}

func (s *Server) OnPeerDown(peer int) {
	// TODO (promises 2, 3 and 4): In this lab, the peer has crashed. Stop waiting for it. If it was the
	// coordinator, the next server takes over and finishes the open transaction.
}
