package terminal

import (
	"sync"
	"sync/atomic"
	"time"
)

// maxWait is how long a caller waits for its job. Usually that keeps stdout and stderr in order on
// a terminal.
const maxWait = time.Second

// maxBacklog is how many bytes may wait for a slow reader, because a host can print without end. Each job counts as its text and jobSize.
const (
	maxBacklog = 64 << 20
	jobSize    = 512
)

// queue runs jobs one after the other, in a goroutine that ends when the queue is empty.
type queue struct {
	mu      sync.Mutex
	jobs    []func()
	running bool
	// slow is true after a caller gave up waiting, until the queue is empty.
	slow bool
	// backlog is the size of the jobs of addAndWait that have not run yet.
	backlog atomic.Int64
}

// add runs job after all earlier ones; done is closed when it has run.
func (q *queue) add(job func()) (done <-chan struct{}) {
	ended := make(chan struct{})
	q.mu.Lock()
	defer q.mu.Unlock()
	q.jobs = append(q.jobs, func() { job(); close(ended) })
	if !q.running {
		q.running = true
		go q.run()
	}
	return ended
}

func (q *queue) run() {
	for {
		q.mu.Lock()
		if len(q.jobs) == 0 {
			q.running, q.slow = false, false
			q.mu.Unlock()
			return
		}
		job := q.jobs[0]
		q.jobs[0] = nil // the array would keep its text
		q.jobs = q.jobs[1:]
		q.mu.Unlock()
		job()
	}
}

// addAndWait adds a job that prints a text of some length, and waits until it has run. It waits no longer than maxWait, unless
// the backlog is full.
func (q *queue) addAndWait(length int, job func()) {
	size := int64(length + jobSize)
	isFull := q.backlog.Add(size) > maxBacklog
	done := q.add(func() {
		job()
		q.backlog.Add(-size)
	})
	if isFull {
		<-done
		return
	}
	q.mu.Lock()
	slow := q.slow
	q.mu.Unlock()
	if slow {
		return
	}
	select {
	case <-done:
	case <-time.After(maxWait):
		q.mu.Lock()
		q.slow = q.running
		q.mu.Unlock()
	}
}
