// One server of the Bayou lab: `server <id> <port>`. The client is in client.go.
//
// Your work goes where the TODOs are. Their numbers refer to "What your programs promise" in
// ASSIGNMENT.md. peers.go explains how to send messages and what it guarantees. Handlers run one at a
// time and must not block.
package main

import (
	"log"
	"os"
	"strings"
	"time"
)

const tick = 200 * time.Millisecond

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: server <id> <port>, or client <id> <port>")
	}
	if id, port := Number(os.Args[2]), Number(os.Args[3]); os.Args[1] == "client" {
		StartClient(id, port)
	} else {
		StartServer(id, port)
	}
	Run()
}

type Server struct {
	id     int
	peers  *Peers
	master *Master
}

func StartServer(id, port int) {
	s := &Server{id: id}
	s.peers = NewPeers(id, s)
	s.master = NewMaster(port, s.onCommand)
	Every(tick, s.onTick)
}

func (s *Server) onCommand(line string) {
	words := strings.Split(line, " ")
	switch name, args := words[0], words[1:]; name {
	case "createConn":
		for _, server := range Numbers(args) {
			s.connect(server)
		}
	case "breakConn":
		for _, server := range Numbers(args) {
			s.disconnect(server)
		}
	case "printLog":
		// TODO (promise 2): List the entries, committed ones first, separated by commas.
		s.master.Send("log ")
	case "retire":
		s.retire()
	default:
		// The grader shows standard error when a test fails, so log anything unexpected.
		log.Printf("server %d: unknown command %q", s.id, line)
	}
}

func (s *Server) connect(server int) {
	// TODO (promises 1 and 6): Exchange writes with this server from now on. Tell it so, because only one
	// of the two gets the command. A server that joins needs a CREATE entry.
}

func (s *Server) disconnect(server int) {
	// TODO (promise 6): Stop exchanging writes with this server, in both directions.
}

func (s *Server) retire() {
	// TODO (promise 4): Log a RETIRE entry and hand over all writes, and the role of primary if this
	// server has it. Then exit with `Crash()`.
}

func (s *Server) OnMessage(sender int, message string) {
	// TODO (promises 1, 2 and 3): Handle requests from clients and anti-entropy from servers. Reply with
	// `s.peers.Send`.
}

func (s *Server) OnPeerUp(peer int) {
	// This is only a TCP connection, to a server or a client. Writes may cross it only after
	// `createConn`.
}

func (s *Server) OnPeerDown(peer int) {
	// This does not end a `createConn`. The TCP connection comes back by itself, but messages may be
	// lost.
}

func (s *Server) onTick() {
	// TODO (promises 1 and 5): Run anti-entropy with each connected server.
}
