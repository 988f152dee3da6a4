// Three-phase commit with a reader goroutine per connection and a coordinator goroutine.
//
// A closed connection is the only failure detector, so a slow goroutine is never taken for a crash. One lock
// guards all state. Sending under it cannot deadlock, because each link has at most one request in flight.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
)

type message struct {
	Kind     string
	ID       int      `json:",omitempty"`
	IsActive bool     `json:",omitempty"` // The sender is a member or the coordinator.
	IsMember bool     `json:",omitempty"`
	IsYes    bool     `json:",omitempty"`
	Change   []string `json:",omitempty"`
	State    *state   `json:",omitempty"`
}

// A link leads to one incarnation of another server.
type link struct {
	id       int
	conn     net.Conn
	replies  chan message // Closed when the server has crashed.
	isActive bool
}

// send ignores errors: the link's reader notices the crash.
func (l *link) send(m message) {
	json.NewEncoder(l.conn).Encode(m)
}

type server struct {
	id, n int

	lock        sync.Mutex
	changed     *sync.Cond
	state       *state
	links       map[int]*link
	coordinator int  // -1 until one is known.
	hasDialed   bool // All servers that ran before this one are in links.
	isMember    bool // This server has received the group's state.
	isBlocked   bool // The coordinator waits for the last server that crashed.
	isStale     bool // The links have changed since the coordinator formed the group.
	requests    [][]string
	master      net.Conn
	untold      []string
	crashPoints map[string][]int
}

func main() {
	arguments := numbers(os.Args[1:])
	s := &server{id: arguments[0], n: arguments[1], state: load(arguments[0]),
		links: map[int]*link{}, coordinator: -1, isStale: true, crashPoints: map[string][]int{}}
	s.changed = sync.NewCond(&s.lock)
	listen(peerPort+s.id, func(conn net.Conn) { s.greet(conn, false) })
	var dialers sync.WaitGroup
	for step := 1; step < s.n; step++ {
		dialers.Add(1)
		go func(peer int) {
			defer dialers.Done()
			if conn, err := dial(peer); err == nil {
				s.greet(conn, true)
			}
		}((s.id + step) % s.n)
	}
	dialers.Wait()
	go s.coordinate()

	s.lock.Lock()
	s.hasDialed = true
	s.elect()
	// The master starts no other server until this one listens.
	s.await(func() bool { return s.isMember || s.isBlocked })
	s.lock.Unlock()
	listen(arguments[2], s.serveMaster)
	select {}
}

func (s *server) serveMaster(conn net.Conn) {
	s.lock.Lock()
	s.master = conn
	s.tell()
	s.lock.Unlock()
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		words := strings.Fields(lines.Text())
		s.lock.Lock()
		switch words[0] {
		case "add":
			s.requests = append(s.requests, words[1:3])
		case "delete":
			s.requests = append(s.requests, words[1:2])
		case "get":
			url, exists := s.state.Playlist[words[1]]
			if !exists {
				url = "NONE"
			}
			s.tell("resp " + url)
		case "crash":
			os.Exit(0)
		default:
			s.crashPoints[words[0]] = numbers(words[1:])
		}
		s.changed.Broadcast()
		s.lock.Unlock()
	}
}

// greet exchanges ids, and starts the link's reader. The dialer speaks first, and gets its answer only once the
// link is registered. So all servers know a newcomer before it can become a member.
func (s *server) greet(conn net.Conn, isDialer bool) {
	l, input := &link{conn: conn, replies: make(chan message, 1)}, json.NewDecoder(conn)
	if isDialer {
		l.send(message{Kind: "status", ID: s.id})
	}
	var status message
	if input.Decode(&status) != nil {
		conn.Close()
		return
	}
	l.id, l.isActive = status.ID, status.IsActive
	s.lock.Lock()
	defer s.lock.Unlock()
	// The last messages of that server's previous incarnation come first.
	s.await(func() bool { return s.links[l.id] == nil })
	s.links[l.id], s.isStale = l, true
	s.changed.Broadcast()
	if !isDialer {
		l.send(s.status())
	}
	go s.read(l, input)
}

func (s *server) read(l *link, input *json.Decoder) {
	s.lock.Lock()
	s.await(func() bool { return s.hasDialed })
	s.lock.Unlock()
	for {
		var m message
		if input.Decode(&m) != nil {
			break
		}
		if m.Kind == "reply" {
			l.replies <- m
			continue
		}
		s.lock.Lock()
		s.handle(l, m)
		s.lock.Unlock()
	}
	s.lock.Lock()
	defer s.lock.Unlock()
	l.conn.Close()
	close(l.replies)
	delete(s.links, l.id)
	s.isStale = true
	s.elect()
}

// All methods below need the lock.

func (s *server) await(condition func() bool) {
	for !condition() {
		s.changed.Wait()
	}
}

// tell keeps the lines until the master has connected.
func (s *server) tell(lines ...string) {
	s.untold = append(s.untold, lines...)
	if s.master != nil && len(s.untold) > 0 {
		fmt.Fprintln(s.master, strings.Join(s.untold, "\n"))
		s.untold = nil
	}
}

func (s *server) status() message {
	return message{Kind: "status", ID: s.id, IsActive: s.isMember || s.coordinator == s.id}
}

// elect replaces a dead coordinator by the next live server. Members take precedence over newcomers.
func (s *server) elect() {
	s.changed.Broadcast()
	if s.coordinator == s.id || s.links[s.coordinator] != nil {
		return
	}
	for _, l := range s.links {
		if l.isActive && !s.isMember {
			return
		}
	}
	for {
		s.coordinator = (s.coordinator + 1) % s.n
		if s.coordinator == s.id || s.links[s.coordinator] != nil && (!s.isMember || s.state.Up[s.coordinator]) {
			return
		}
	}
}

func (s *server) handle(l *link, m message) {
	if m.Kind == "status" {
		l.isActive = m.IsActive
		return
	}
	// A new coordinator waits until the old one's reader has handled its last message.
	s.await(func() bool { return s.coordinator == l.id || !s.isMember })
	s.coordinator = l.id
	switch m.Kind {
	case "vote-request":
		s.crashAt("crashBeforeVote", m)
		l.send(message{Kind: "reply", IsYes: s.vote(m.Change)})
		s.crashAt("crashAfterVote", m)
	case "pre-commit":
		s.precommit()
		l.send(message{Kind: "reply"})
		s.crashAt("crashAfterAck", m)
	case "commit", "abort":
		s.state.decide(m.Kind == "commit")
		s.state.save(s.id)
	case "state-request":
		// The coordinator may continue with this state, and outlive this server.
		s.state.Up[l.id] = true
		s.state.save(s.id)
		l.send(message{Kind: "reply", State: s.state, IsMember: s.isMember})
	case "group":
		s.join(m.State)
	case "blocked":
		s.isBlocked = true
		s.changed.Broadcast()
	}
}

func (s *server) vote(change []string) bool {
	if len(change) == 2 && len(change[1]) > s.id+5 {
		return false
	}
	s.state.Change = change
	s.state.save(s.id)
	return true
}

func (s *server) precommit() {
	s.state.HasPrecommit = true
	s.state.save(s.id)
}

func (s *server) join(agreed *state) {
	s.state, s.isMember = agreed, true
	s.state.save(s.id)
	for _, l := range s.links {
		l.send(s.status())
	}
	s.changed.Broadcast()
}

// crashAt exits if the crash point is set, after sending the message to the servers that the point lists.
func (s *server) crashAt(point string, m message) {
	if peers, isSet := s.crashPoints[point]; isSet {
		for _, peer := range peers {
			if l := s.links[peer]; l != nil && s.state.Up[peer] {
				l.send(m)
			}
		}
		os.Exit(0)
	}
}
