// A chat server with a reader goroutine and a writer goroutine per peer.
//
// A peer is alive while its connection is open. No goroutine holds both locks at once.
package main

import (
	"bufio"
	"fmt"
	"log"
	"net"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	peerPort     = 3000
	pingInterval = 500 * time.Millisecond
	dialInterval = time.Second
)

type server struct {
	id   int
	ping string

	logLock  sync.Mutex
	messages []string

	peersLock sync.Mutex
	peers     map[int]chan string
}

func (s *server) record(message string) {
	s.logLock.Lock()
	defer s.logLock.Unlock()
	s.messages = append(s.messages, message)
}

func (s *server) sendToAll(line string) {
	s.peersLock.Lock()
	defer s.peersLock.Unlock()
	for _, outbox := range s.peers {
		outbox <- line
	}
}

func (s *server) broadcast(message string) {
	s.record(message)
	s.sendToAll(fmt.Sprintf("msg %d %s\n", s.id, message))
}

func (s *server) alive() string {
	ids := []int{s.id}
	s.peersLock.Lock()
	for id := range s.peers {
		ids = append(ids, id)
	}
	s.peersLock.Unlock()
	sort.Ints(ids)
	var names []string
	for _, id := range ids {
		names = append(names, strconv.Itoa(id))
	}
	return strings.Join(names, ",")
}

func (s *server) serveMaster(conn net.Conn) {
	defer conn.Close()
	readLines(bufio.NewReader(conn), func(line string) {
		switch command, message, _ := strings.Cut(line, " "); command {
		case "broadcast":
			s.broadcast(message)
		case "get":
			s.logLock.Lock()
			messages := strings.Join(s.messages, ",")
			s.logLock.Unlock()
			fmt.Fprintln(conn, "messages", messages)
		case "alive":
			fmt.Fprintln(conn, "alive", s.alive())
		case "crash":
			os.Exit(0)
		}
	})
}

func (s *server) servePeer(conn net.Conn) {
	defer conn.Close()
	outbox := make(chan string, 4096)
	defer close(outbox)
	outbox <- s.ping
	go writeLines(conn, outbox)

	reader := bufio.NewReaderSize(conn, 1<<16)
	greeting, err := reader.ReadString('\n')
	if err != nil {
		return
	}
	peer := number(strings.Fields(greeting)[1])
	s.peersLock.Lock()
	s.peers[peer] = outbox
	s.peersLock.Unlock()

	readLines(reader, func(line string) {
		if words := strings.SplitN(line, " ", 3); words[0] == "msg" {
			s.record(words[2])
		}
	})

	s.peersLock.Lock()
	// A restarted peer may already have a new connection.
	if s.peers[peer] == outbox {
		delete(s.peers, peer)
	}
	s.peersLock.Unlock()
}

func (s *server) dial(peer int) {
	for {
		if conn, err := net.Dial("tcp", address(peerPort+peer)); err == nil {
			s.servePeer(conn)
		}
		time.Sleep(dialInterval)
	}
}

func listen(port int, serve func(net.Conn)) {
	listener, err := net.Listen("tcp", address(port))
	if err != nil {
		log.Fatal(err)
	}
	for {
		if conn, err := listener.Accept(); err == nil {
			go serve(conn)
		}
	}
}

// readLines drops a last line that a crash has cut off.
func readLines(reader *bufio.Reader, handle func(string)) {
	for {
		line, err := reader.ReadString('\n')
		if err != nil {
			return
		}
		handle(line[:len(line)-1])
	}
}

// writeLines drains the outbox even after an error, so that a dead peer blocks no sender.
func writeLines(conn net.Conn, outbox chan string) {
	writer := bufio.NewWriter(conn)
	for line := range outbox {
		writer.WriteString(line)
		if len(outbox) == 0 {
			writer.Flush()
		}
	}
}

func address(port int) string {
	return fmt.Sprintf("127.0.0.1:%d", port)
}

func number(text string) int {
	value, err := strconv.Atoi(text)
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	id := number(os.Args[1])
	s := &server{id: id, ping: fmt.Sprintf("ping %d\n", id), peers: map[int]chan string{}}
	go listen(peerPort+id, s.servePeer)
	go listen(number(os.Args[3]), s.serveMaster)
	for peer := 0; peer < id; peer++ {
		go s.dial(peer)
	}
	for range time.Tick(pingInterval) {
		s.sendToAll(s.ping)
	}
}
