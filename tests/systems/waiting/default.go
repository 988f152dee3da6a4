// Polls a channel for a second, and goes through a map meanwhile.
package main

import "time"

func main() {
	done, jobs := time.After(time.Second), map[int]bool{1: false}
	for {
		select {
		case <-done:
			return
		default:
			for job, isDue := range jobs {
				if isDue {
					delete(jobs, job)
				}
			}
		}
	}
}
