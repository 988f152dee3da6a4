package main

import "fmt"

// coordinate waits to be elected, and then runs one transaction at a time. It releases the lock when it waits.
func (s *server) coordinate() {
	s.lock.Lock()
	s.await(func() bool { return s.coordinator == s.id })
	s.tell(fmt.Sprint("coordinator ", s.id))
	for {
		s.await(func() bool { return s.isStale || s.isMember && len(s.requests) > 0 })
		var group []*link
		for _, l := range s.links {
			group = append(group, l)
		}
		if s.isStale {
			s.isStale = false
			s.form(group)
		} else {
			change := s.requests[0]
			s.requests = s.requests[1:]
			s.transact(group, change)
		}
	}
}

func (s *server) transact(group []*link, change []string) {
	commit := s.vote(change)
	request := message{Kind: "vote-request", Change: change}
	s.crashAt("crashVoteREQ", request)
	votes := s.ask(group, request)
	for _, l := range group {
		commit = commit && votes[l].IsYes
	}
	decision := message{Kind: "abort"}
	if commit {
		s.precommit()
		s.crashAt("crashPartialPreCommit", message{Kind: "pre-commit"})
		s.ask(group, message{Kind: "pre-commit"})
		decision.Kind = "commit"
	}
	s.state.decide(commit)
	s.state.save(s.id)
	if commit {
		s.crashAt("crashPartialCommit", decision)
	}
	broadcast(group, decision)
	s.tell("ack " + decision.Kind)
}

// form ends the transaction that an earlier coordinator left open, and gives all live servers one state.
func (s *server) form(group []*link) {
	replies := s.ask(group, message{Kind: "state-request"})
	present := map[int]bool{s.id: true}
	best := message{State: s.state, IsMember: s.isMember}
	for l, reply := range replies {
		present[l.id] = true
		if outranks(reply, best) {
			best = reply
		}
	}
	var current []*link
	isComplete := best.IsMember || best.State.isComplete(present)
	for l, reply := range replies {
		if reply.State.Version == best.State.Version {
			current = append(current, l)
			isComplete = isComplete || reply.State.isComplete(present)
		}
	}
	if s.state.Version == best.State.Version {
		isComplete = isComplete || s.state.isComplete(present)
	}
	if !isComplete {
		s.isBlocked = true
		s.changed.Broadcast()
		broadcast(group, message{Kind: "blocked"})
		return
	}
	agreed := best.State
	if agreed.HasPrecommit {
		// Nobody may commit while a live server is uncertain.
		s.precommit()
		s.ask(current, message{Kind: "pre-commit"})
	}
	agreed.Up = present
	agreed.decide(agreed.HasPrecommit)
	s.join(agreed)
	broadcast(group, message{Kind: "group", State: agreed})
}

// outranks prefers members, which may have decided without the restarted servers, and then the later state.
func outranks(a, b message) bool {
	if a.IsMember != b.IsMember {
		return a.IsMember
	}
	if a.State.Version != b.State.Version {
		return a.State.Version > b.State.Version
	}
	return a.State.HasPrecommit
}

// ask releases the lock until each server has replied or crashed.
func (s *server) ask(group []*link, request message) map[*link]message {
	broadcast(group, request)
	s.lock.Unlock()
	defer s.lock.Lock()
	replies := map[*link]message{}
	for _, l := range group {
		if reply, isAlive := <-l.replies; isAlive {
			replies[l] = reply
		}
	}
	return replies
}

func broadcast(group []*link, m message) {
	for _, l := range group {
		l.send(m)
	}
}
