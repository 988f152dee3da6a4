// A flaky test between two that take a while. With FIXED=1, its race is gone.
package stock

import (
	"os"
	"sync"
	"testing"
	"time"
)

type stock struct {
	sync.Mutex
	left, sold int
}

var isFixed = os.Getenv("FIXED") != ""

func (s *stock) sell() {
	s.Lock()
	isLeft := s.left > 0
	if !isFixed {
		s.Unlock()
		s.Lock()
	}
	if isLeft {
		s.left--
		s.sold++
	}
	s.Unlock()
}

// Like a course's suite, it leaves many goroutines behind.
func idle() {
	never := make(chan bool)
	for round := 0; round < 100; round++ {
		go func() { <-never }()
		time.Sleep(10 * time.Millisecond)
	}
}

func TestBefore(t *testing.T) { idle() }

func TestTheLastItemIsSoldOnce(t *testing.T) {
	s, done := &stock{left: 1}, make(chan bool)
	for buyer := 0; buyer < 2; buyer++ {
		go func() {
			s.sell()
			done <- true
		}()
	}
	<-done
	<-done
	if s.sold != 1 {
		t.Fatal("it was sold twice")
	}
}

func TestAfter(t *testing.T) { idle() }
