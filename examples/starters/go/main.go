// One server of the chat room: `process <id> <n> <port>`.
//
// Your work goes where the TODOs are. Their numbers refer to "What your servers promise" in
// ASSIGNMENT.md. See net.go and loop.go for connections and timers. Handlers run one at a time and must
// not block.
package main

import (
	"log"
	"os"
	"strconv"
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
	id, n  int
	log    []string
	alive  map[int]bool
	master *Master
}

func StartServer(id, n, port int) {
	s := &Server{id: id, n: n, alive: map[int]bool{id: true}}
	s.master = NewMaster(port, s.onCommand)
	// TODO (promise 1): Accept the other servers on port 3000 + id with `Listen`, and connect to those
	// with smaller ids with `Dial`. Start a timer for heartbeats with `Every`.
}

func (s *Server) onCommand(line string) {
	switch name, message, _ := strings.Cut(line, " "); name {
	case "get":
		s.master.Send("messages " + strings.Join(s.log, ","))
	case "alive":
		var ids []string
		for id := 0; id < s.n; id++ {
			if s.alive[id] {
				ids = append(ids, strconv.Itoa(id))
			}
		}
		s.master.Send("alive " + strings.Join(ids, ","))
	case "broadcast":
		s.log = append(s.log, message)
		// TODO (promises 3 and 8): Send `msg <own id> <message>` to the other servers.
	case "crash":
		Crash()
	default:
		// The grader shows standard error when a test fails, so log anything unexpected.
		log.Printf("server %d: unknown command %q", s.id, line)
	}
}

func (s *Server) OnOpen(connection *Connection) {
	// TODO (promise 1): Introduce this server with `ping <own id>`.
}

func (s *Server) OnLine(connection *Connection, line string) {
	// TODO (promises 1, 3 and 5): Handle `ping <sender>` and `msg <sender> <contents>`. The first line
	// tells you which server is at the other end.
}

func (s *Server) OnClose(connection *Connection) {
	// TODO (promises 2 and 5): The server at the other end has crashed. It may already be back, on a
	// newer connection.
}

func (s *Server) onHeartbeat() {
	// TODO (promise 2): Ping the other servers, and give up on those that have been silent for too long.
}
