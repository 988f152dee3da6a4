// One instance of Paxos per slot, whose value is a batch of chat messages.
//
// A proposer goroutine runs both phases and blocks for each quorum. Each peer has a writer goroutine, and each
// incoming connection a reader. One lock guards all state.
package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math/rand"
	"net"
	"os"
	"strings"
	"sync"
	"time"
)

const (
	probeInterval = 200 * time.Millisecond
	resendTimeout = 600 * time.Millisecond
	rivalTimeout  = 700 * time.Millisecond
	flushTimeout  = 700 * time.Millisecond
)

type chat struct{ Mid, Word string }

// The state of the acceptor in one slot.
type acceptor struct {
	Promised, Accepted int
	Value              []chat
}

// The journal holds the messages that changed the state. Slices in a message are never modified.
type message struct {
	Kind         string
	From, Length int // The sender, and the number of slots in its log.
	Slot, Ballot int
	Value        []chat   `json:",omitempty"` // In a P1b: the sender's pending messages.
	Decided      [][]chat `json:",omitempty"` // The values from Slot on.
	State        acceptor
}

type server struct {
	id, n    int
	outboxes map[int]chan message
	writers  sync.WaitGroup

	lock        sync.Mutex
	changed     *sync.Cond
	journal     *os.File
	acceptors   map[int]acceptor
	decided     [][]chat
	lengths     []int // Of each peer's log, as last reported.
	words       []string
	places      map[string]int // In words, by mid.
	pending     []chat
	owed        map[string]net.Conn // Where to acknowledge each mid.
	request     message             // The proposer's last P1a or P2a.
	grants      map[int]acceptor
	highest     int // The highest ballot seen in any slot.
	rivalSlot   int
	rivalUntil  time.Time
	crashPoints map[string][]int
}

func main() {
	arguments := numbers(os.Args[1:])
	s := &server{id: arguments[0], n: arguments[1], lengths: make([]int, arguments[1]),
		outboxes: map[int]chan message{}, acceptors: map[int]acceptor{}, places: map[string]int{},
		owed: map[string]net.Conn{}, crashPoints: map[string][]int{}}
	s.changed = sync.NewCond(&s.lock)
	rand.Seed(time.Now().UnixNano() + int64(s.id))
	s.load()
	for peer := 0; peer < s.n; peer++ {
		if peer != s.id {
			s.outboxes[peer] = make(chan message, 1024)
			s.writers.Add(1)
			go s.write(peer, s.outboxes[peer])
		}
	}
	listen(peerPort+s.id, s.servePeer)
	listen(arguments[2], s.serveMaster)
	go s.propose()
	for range time.Tick(probeInterval) {
		s.lock.Lock()
		for peer := range s.outboxes {
			if s.lengths[peer] < len(s.decided) {
				s.send(peer, message{Kind: "Probe"})
			}
		}
		s.lock.Unlock()
	}
}

func (s *server) load() {
	var err error
	s.journal, err = os.OpenFile(fmt.Sprintf("%d.journal", s.id), os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o644)
	check(err)
	data, err := io.ReadAll(s.journal)
	check(err)
	data = data[:bytes.LastIndexByte(data, '\n')+1]
	check(s.journal.Truncate(int64(len(data))))
	for records := json.NewDecoder(bytes.NewReader(data)); records.More(); {
		var m message
		check(records.Decode(&m))
		s.apply(m)
	}
}

// write connects on demand, and drops messages for an unreachable peer.
func (s *server) write(peer int, outbox chan message) {
	defer s.writers.Done()
	var conn net.Conn
	for m := range outbox {
		if conn != nil && json.NewEncoder(conn).Encode(m) == nil {
			continue
		}
		if fresh, err := dial(peer); err == nil {
			conn = fresh
			json.NewEncoder(conn).Encode(m)
			// Without this, the first message after the peer's restart would be lost.
			go func() {
				io.Copy(io.Discard, fresh)
				fresh.Close()
			}()
		}
	}
}

func (s *server) servePeer(conn net.Conn) {
	defer conn.Close()
	for input := json.NewDecoder(conn); ; {
		var m message
		if input.Decode(&m) != nil {
			return
		}
		s.lock.Lock()
		s.handle(m)
		s.lock.Unlock()
	}
}

func (s *server) serveMaster(conn net.Conn) {
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		words := strings.Fields(lines.Text())
		s.lock.Lock()
		switch words[0] {
		case "msg":
			s.owed[words[1]] = conn
			s.updatePending(chat{words[1], words[2]})
		case "get":
			fmt.Fprintln(conn, "chatLog", strings.Join(s.words, ","))
		case "crash":
			os.Exit(0)
		default:
			s.crashPoints[words[0]] = numbers(words[1:])
		}
		s.lock.Unlock()
	}
}

// propose releases the lock whenever it waits.
func (s *server) propose() {
	s.lock.Lock()
	for {
		if len(s.pending) == 0 {
			s.changed.Wait()
		} else if s.rivalSlot == len(s.decided) && time.Now().Before(s.rivalUntil) {
			s.waitUntil(s.rivalUntil)
		} else {
			s.runBallot(len(s.decided), (s.highest/s.n+1)*s.n+s.id)
		}
	}
}

// All methods below need the lock.

func (s *server) waitUntil(deadline time.Time) {
	timer := time.AfterFunc(time.Until(deadline), func() {
		s.lock.Lock()
		defer s.lock.Unlock()
		s.changed.Signal()
	})
	s.changed.Wait()
	timer.Stop()
}

func (s *server) runBallot(slot, ballot int) {
	prepare := message{Kind: "P1a", Slot: slot, Ballot: ballot}
	s.store(prepare) // A restarted server must not use the ballot again.
	if !s.gather(prepare) {
		return
	}
	best := acceptor{Value: s.pending}
	for _, state := range s.grants {
		if state.Accepted > best.Accepted {
			best = state
		}
	}
	if s.gather(message{Kind: "P2a", Slot: slot, Ballot: ballot, Value: best.Value}) {
		s.broadcast(message{Kind: "Decision", Slot: slot, Decided: [][]chat{best.Value}})
	}
}

// gather repeats a request until a majority grants it. It fails if the slot is decided or the ballot preempted.
func (s *server) gather(request message) bool {
	s.request, s.grants = request, map[int]acceptor{}
	var resendAt time.Time
	for len(s.decided) == request.Slot {
		switch {
		case len(s.grants) > s.n/2:
			return true
		case s.rivalSlot == request.Slot && s.highest > request.Ballot:
			return false
		case time.Now().Before(resendAt):
			s.waitUntil(resendAt)
		default:
			s.broadcast(request)
			resendAt = time.Now().Add(resendTimeout)
		}
	}
	return false
}

// observe gives another proposer time to finish its slot, which avoids duels.
func (s *server) observe(slot, ballot int) {
	isRival := ballot%s.n != s.id && slot >= len(s.decided)
	if isRival && (ballot > s.highest || slot != s.rivalSlot) {
		s.rivalSlot = slot
		s.rivalUntil = time.Now().Add(rivalTimeout + time.Duration(rand.Int63n(int64(rivalTimeout))))
		if ballot > s.highest {
			s.highest = ballot
		}
	}
}

func (s *server) handle(m message) {
	s.lengths[m.From] = m.Length
	switch m.Kind {
	case "P1a":
		s.observe(m.Slot, m.Ballot)
		if m.Ballot > s.acceptors[m.Slot].Promised {
			s.store(m)
		}
		s.sendMissed(m.From)
		s.reply(m, "P1b", s.pending)
	case "P2a":
		if state := s.acceptors[m.Slot]; m.Ballot >= state.Promised && m.Ballot != state.Accepted {
			s.store(m)
		}
		s.reply(m, "P2b", nil)
	case "P1b", "P2b":
		s.observe(m.Slot, m.State.Promised)
		isCurrent := s.request.Kind == m.Kind[:2]+"a" && s.request.Ballot == m.Ballot
		if isCurrent && m.State.Promised == m.Ballot {
			s.grants[m.From] = m.State
		}
		// Proposing the other servers' messages keeps a slow server from starving.
		s.updatePending(m.Value...)
	case "Decision":
		if m.Slot > len(s.decided) {
			s.send(m.From, message{Kind: "Status"})
		} else if m.Slot+len(m.Decided) > len(s.decided) {
			s.store(m)
			s.updatePending()
		}
	case "Probe":
		s.send(m.From, message{Kind: "Status"})
	case "Status":
		s.sendMissed(m.From)
	}
}

func (s *server) store(m message) {
	check(json.NewEncoder(s.journal).Encode(m))
	check(s.journal.Sync())
	s.apply(m)
}

func (s *server) apply(m message) {
	if m.Ballot > s.highest {
		s.highest = m.Ballot
	}
	switch m.Kind {
	case "P1a":
		state := s.acceptors[m.Slot]
		state.Promised = m.Ballot
		s.acceptors[m.Slot] = state
	case "P2a":
		s.acceptors[m.Slot] = acceptor{m.Ballot, m.Ballot, m.Value}
	case "Decision":
		for _, batch := range m.Decided[len(s.decided)-m.Slot:] {
			s.decided = append(s.decided, batch)
			for _, c := range batch {
				if _, isLogged := s.places[c.Mid]; !isLogged {
					s.places[c.Mid] = len(s.words)
					s.words = append(s.words, c.Word)
				}
			}
		}
	}
}

// updatePending adds messages, acknowledges and removes those in the log, and wakes the proposer.
func (s *server) updatePending(added ...chat) {
	var pending []chat
	isPending := map[string]bool{}
	for _, c := range append(s.pending, added...) {
		place, isLogged := s.places[c.Mid]
		if master := s.owed[c.Mid]; isLogged && master != nil {
			fmt.Fprintln(master, "ack", c.Mid, place)
			delete(s.owed, c.Mid)
		} else if !isLogged && !isPending[c.Mid] {
			isPending[c.Mid] = true
			pending = append(pending, c)
		}
	}
	s.pending = pending
	s.changed.Signal()
}

func (s *server) send(to int, m message) {
	m.From, m.Length = s.id, len(s.decided)
	if to == s.id {
		s.handle(m)
		return
	}
	select {
	case s.outboxes[to] <- m:
	default: // Retransmission makes up for a full outbox.
	}
}

func (s *server) sendMissed(peer int) {
	if first := s.lengths[peer]; first < len(s.decided) {
		s.send(peer, message{Kind: "Decision", Slot: first, Decided: s.decided[first:]})
	}
}

func (s *server) reply(to message, kind string, value []chat) {
	s.send(to.From, message{Kind: kind, Slot: to.Slot, Ballot: to.Ballot, State: s.acceptors[to.Slot], Value: value})
	if _, isSet := s.crashPoints["crashAfter"+kind]; isSet {
		s.crash()
	}
}

func (s *server) broadcast(m message) {
	if peers, isSet := s.crashPoints["crash"+m.Kind]; isSet {
		for _, peer := range peers {
			if peer != s.id {
				s.send(peer, m)
			}
		}
		s.crash()
	}
	for peer := range s.outboxes {
		s.send(peer, m)
	}
	s.send(s.id, m)
}

// crash lets the writers finish. It keeps the lock, so nothing else is sent.
func (s *server) crash() {
	time.AfterFunc(flushTimeout, func() { os.Exit(0) })
	for _, outbox := range s.outboxes {
		close(outbox)
	}
	s.writers.Wait()
	os.Exit(0)
}
