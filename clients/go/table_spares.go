package seriatim

import (
	"slices"
	"sync"
	"time"
)

// The numbers of "Spares" in formats/wire/TABLES.md.
const (
	spareAge         = 100 * time.Millisecond
	spareLifetimeMin = time.Second
	spareLifetimeMax = 30 * time.Second
	sparesMax        = 256
	spareOptionsMax  = 64
	sparePauseMin    = 4
	sparePauseMax    = 4096
)

// A spare is a transaction that was begun beside a commit, for a later transaction that only writes.
type spare struct {
	options tableBegin
	pointer uint64
	arrived time.Time
}

// A sparePool has the spares of one connection. Its lock may be held while the connection's is taken, but not the reverse.
type sparePool struct {
	conn *conn

	mu        sync.Mutex
	ready     []spare                  // oldest first
	asked     int                      // the begins without a reply
	answered  chan struct{}            // made by close, and closed once no begin lacks a reply
	committed map[tableBegin]time.Time // the last commit with each set of options
	pause     int                      // the length of the next pause follows from it
	skips     int                      // the transactions that the current pause has left
	expiring  bool                     // a timer will call expire
	closed    bool
}

// spareOptions returns the begin of a spare that can replace this begin, and whether there may be one.
func (o tableBegin) spareOptions() (tableBegin, bool) {
	o.run, o.site = 0, 0
	return o, o.lifetime == 0 || spareLifetimeMin <= o.lifetime && o.lifetime <= spareLifetimeMax
}

// take returns the newest spare with these options or 0, and whether the commit should have a begin beside it.
func (p *sparePool) take(options tableBegin) (pointer uint64, wantsNext bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.skips > 0 {
		p.skips--
		return 0, false
	}
	if p.conn.broken.Load() {
		return 0, false
	}
	for i, found := range slices.Backward(p.ready) {
		if found.options == options && time.Since(found.arrived) < spareAge {
			p.ready = slices.Delete(p.ready, i, i+1)
			return found.pointer, true
		}
	}
	return 0, time.Since(p.committed[options]) < spareAge
}

// begin asks for a spare, without waiting. The request is never repeated.
func (p *sparePool) begin(options tableBegin) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || len(p.ready)+p.asked >= sparesMax {
		return
	}
	body := append(options.append(appendU64(make([]byte, 0, 16+len(options.label)), 0)), actionWrite)
	req := &request{op: opTransaction, body: body}
	req.onFinish = func() { p.arrived(req, options) }
	if p.conn.submit(req) == nil {
		p.asked++
	}
}

func (p *sparePool) arrived(req *request, options tableBegin) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.asked--; p.asked == 0 && p.answered != nil {
		close(p.answered)
	}
	pointer := begunBy(req)
	if pointer == 0 {
		p.startPause()
		return
	}
	p.ready = append(p.ready, spare{options: options, pointer: pointer, arrived: time.Now()})
	if !p.expiring {
		p.expiring = true
		time.AfterFunc(spareAge, p.expire)
	}
}

// noteCommit records the commit of a transaction that could have used a spare.
func (p *sparePool) noteCommit(options tableBegin, usedSpare bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.committed == nil || len(p.committed) >= spareOptionsMax {
		p.committed = map[tableBegin]time.Time{}
	}
	p.committed[options] = time.Now()
	if usedSpare {
		p.pause /= 2
	}
}

// noteMiss records that the commit of a spare has failed.
func (p *sparePool) noteMiss() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.startPause()
}

func (p *sparePool) startPause() {
	p.pause = min(max(4*p.pause, sparePauseMin), sparePauseMax)
	p.skips = p.pause
}

func (p *sparePool) expire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.ready) > 0 && (p.closed || time.Since(p.ready[0].arrived) >= spareAge) {
		p.conn.abortTableTx(p.ready[0].pointer)
		p.ready = p.ready[1:]
	}
	if p.expiring = len(p.ready) > 0; p.expiring {
		time.AfterFunc(spareAge-time.Since(p.ready[0].arrived), p.expire)
	}
}

// close aborts all spares, and waits briefly until the server has read that. It would otherwise count them as abandoned.
func (p *sparePool) close() {
	p.mu.Lock()
	p.closed = true
	if p.asked > 0 {
		p.answered = make(chan struct{})
	}
	answered, hasAny := p.answered, len(p.ready)+p.asked > 0
	p.mu.Unlock()
	if !hasAny {
		return
	}
	client, until := p.conn.client, time.Now().Add(closeWait)
	if answered != nil {
		client.wait(client.life, answered, until)
	}
	p.expire()
	p.conn.ping(until)
}
