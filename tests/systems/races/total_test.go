package total

import (
	"sync"
	"testing"
)

var total int

func add(all *sync.WaitGroup) {
	defer all.Done()
	for round := 0; round < 200; round++ {
		total++ // RACE
	}
}

func TestNoUpdateIsLost(t *testing.T) {
	var all sync.WaitGroup
	for worker := 0; worker < 4; worker++ {
		all.Add(1)
		go add(&all)
	}
	all.Wait()
	if total != 800 {
		t.Fatal("an update is lost")
	}
}
