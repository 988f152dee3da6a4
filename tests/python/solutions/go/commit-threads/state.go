package main

import (
	"encoding/json"
	"fmt"
	"os"
)

// The state that survives a crash.
type state struct {
	Version      int          // Grows with each decision and each new group.
	Up           map[int]bool // The servers that may outlive this one.
	Playlist     map[string]string
	Change       []string // The undecided change with a vote of yes: a song, and its URL unless it is deleted.
	HasPrecommit bool
}

func load(id int) *state {
	s := &state{Up: map[int]bool{}, Playlist: map[string]string{}}
	if data, err := os.ReadFile(fmt.Sprintf("%d.journal", id)); !os.IsNotExist(err) {
		check(err)
		check(json.Unmarshal(data, s))
	}
	return s
}

// save replaces the file atomically. The fault model has no power loss, so it needs no fsync.
func (s *state) save(id int) {
	data, err := json.Marshal(s)
	check(err)
	path := fmt.Sprintf("%d.journal", id)
	check(os.WriteFile("new-"+path, data, 0o644))
	check(os.Rename("new-"+path, path))
}

func (s *state) decide(commit bool) {
	if commit && len(s.Change) == 2 {
		s.Playlist[s.Change[0]] = s.Change[1]
	} else if commit && len(s.Change) == 1 {
		delete(s.Playlist, s.Change[0])
	}
	s.Change, s.HasPrecommit = nil, false
	s.Version++
}

// isComplete tells whether all servers that may know more than this state are present.
func (s *state) isComplete(present map[int]bool) bool {
	for id := range s.Up {
		if !present[id] {
			return false
		}
	}
	return true
}
