// One server of the chat room, on the starter's event loop: `process <id> <n> <port>`.
package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

const (
	pingInterval = 200 * time.Millisecond
	silenceMax   = 900 * time.Millisecond
)

type peer struct {
	connection *Connection
	heardAt    time.Time
}

type Server struct {
	id     int
	log    []string
	peers  []peer // by id
	master *Master
}

func main() {
	s := &Server{id: Number(os.Args[1]), peers: make([]peer, Number(os.Args[2]))}
	s.master = NewMaster(Number(os.Args[3]), s.onCommand)
	Listen(3000+s.id, s)
	for id := 0; id < s.id; id++ {
		Dial(3000+id, s)
	}
	Every(pingInterval, func() { s.sendToAll(fmt.Sprint("ping ", s.id)) })
	Run()
}

func (s *Server) onCommand(line string) {
	switch name, text, _ := strings.Cut(line, " "); name {
	case "get":
		s.master.Send("messages " + strings.Join(s.log, ","))
	case "alive":
		var ids []string
		for id, p := range s.peers {
			if id == s.id || p.connection != nil && time.Since(p.heardAt) < silenceMax {
				ids = append(ids, strconv.Itoa(id))
			}
		}
		s.master.Send("alive " + strings.Join(ids, ","))
	case "broadcast":
		s.log = append(s.log, text)
		s.sendToAll(fmt.Sprintf("msg %d %s", s.id, text))
	case "crash":
		Crash()
	}
}

func (s *Server) sendToAll(line string) {
	for _, p := range s.peers {
		if p.connection != nil {
			p.connection.Send(line)
		}
	}
}

func (s *Server) OnOpen(connection *Connection) {
	connection.Send(fmt.Sprint("ping ", s.id))
}

func (s *Server) OnLine(connection *Connection, line string) {
	words := strings.SplitN(line, " ", 3)
	s.peers[Number(words[1])] = peer{connection, time.Now()}
	if words[0] == "msg" {
		s.log = append(s.log, words[2])
	}
}

func (s *Server) OnClose(connection *Connection) {
	for id := range s.peers {
		if s.peers[id].connection == connection {
			s.peers[id] = peer{}
		}
	}
}
