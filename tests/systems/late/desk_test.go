package late

import (
	"sync/atomic"
	"testing"
	"time"
)

// Each shift begins 200 ms after a ticket, which is longer than any hold of a seed.
func run(t *testing.T, issued func(desk, shift int)) {
	var desks [2]*Desk
	var latest atomic.Int32
	for i := range desks {
		i := i
		desks[i] = &Desk{issued: func(shift int) {
			issued(i, shift)
			latest.Store(int32(shift))
		}}
		go desks[i].Work()
	}
	time.Sleep(200 * time.Millisecond)
	for shift := 1; shift <= 6; shift++ {
		for i, desk := range desks {
			desk.BeginShift(shift, shift%2 == i)
		}
		time.Sleep(800 * time.Millisecond)
		if int(latest.Load()) != shift {
			t.Fatalf("late: no ticket in shift %d", shift)
		}
	}
}

func TestOnlyTheDeskOnDutyIssuesTickets(t *testing.T) {
	var isWrong atomic.Bool
	run(t, func(desk, shift int) {
		if shift%2 != desk {
			isWrong.Store(true)
		}
	})
	if isWrong.Load() {
		t.Fatal("wrong: a ticket from a desk that is off duty")
	}
}

func TestNoDeskPanics(t *testing.T) {
	for i := 0; i < 30; i++ {
		go time.Sleep(time.Hour)
	}
	run(t, func(desk, shift int) {
		if shift%2 != desk {
			panic("two desks in one shift")
		}
	})
}
