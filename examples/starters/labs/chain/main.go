// One server of the chain replication lab: `process <id> <port>`.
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
	if len(os.Args) != 3 {
		log.Fatal("usage: process <id> <port>")
	}
	StartServer(Number(os.Args[1]), Number(os.Args[2]))
	Run()
}

type Server struct {
	id         int
	playlist   map[string]string
	crashPoint string // the name of the master's command, or ""
	peers      *Peers
	master     *Master
}

func StartServer(id, port int) {
	s := &Server{id: id, playlist: map[string]string{}}
	s.peers = NewPeers(id, s)
	s.master = NewMaster(port, s.onCommand)
	// TODO (promise 5): This server is the new head. Unless it is server 0, it needs the history before
	// it handles updates.
}

func (s *Server) onCommand(line string) {
	words := strings.Split(line, " ")
	switch name, args := words[0], words[1:]; name {
	case "add":
		s.update(args[0], args[1])
	case "delete":
		s.update(args[0], "")
	case "get":
		url, ok := s.playlist[args[0]]
		if !ok {
			url = "NONE"
		}
		s.master.Send("resp " + url)
	case "snapshot":
		s.snapshot()
	case "crash":
		Crash()
	case "crashAfterReceiving", "crashAfterSending":
		// TODO (promise 8): Call `Crash()` at the next update or snapshot. Messages that you have sent by
		// then still arrive.
		s.crashPoint = name
	default:
		// The grader shows standard error when a test fails, so log anything unexpected.
		log.Printf("server %d: unknown command %q", s.id, line)
	}
}

// update adds the song, or deletes it if the URL is empty.
func (s *Server) update(song, url string) {
	// TODO (promises 1 and 7): Apply the update and pass it to the successor with `s.peers.Send`. Answer
	// `ack commit` once the tail has it.
}

func (s *Server) snapshot() {
	// TODO ("What a server does"): Answer `snapshot <RECEIVED><ACKNOWLEDGED>`, and pass the command down
	// the chain.
	s.master.Send("snapshot <><>") // placeholder
}

func (s *Server) OnMessage(sender int, message string) {
	// TODO (promises 1, 5 and 7): Handle updates and snapshots from the predecessor, and acknowledgements
	// and the history from the successor.
}

func (s *Server) OnPeerUp(peer int) {
	// TODO (promise 5): The successor is the next smaller id in `s.peers.Up()`, and the predecessor the
	// next larger one. A new server sees the others come up one by one, in any order.
}

func (s *Server) OnPeerDown(peer int) {
	// TODO (promises 2, 3 and 4): In this lab, the peer has crashed. Repair the chain.
}
