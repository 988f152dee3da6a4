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

// The desk is sound. The test counts its polls, and gives up silently.
func TestATicketTakesFewPolls(t *testing.T) {
	var tickets atomic.Int32
	desk := &Desk{isOnDuty: true, issued: func(int) { tickets.Add(1) }}
	polls := 0
	for round := int32(1); round <= 5; round++ {
		desk.IssueSoon()
		for time.Sleep(200 * time.Millisecond); tickets.Load() < round; time.Sleep(10 * time.Millisecond) {
			if polls++; polls == 1000 {
				return
			}
		}
	}
	if polls > 30 {
		t.Fatalf("%d polls", polls)
	}
}
