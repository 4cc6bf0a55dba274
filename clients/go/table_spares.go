package seriatim

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

// The numbers of "Spares" in formats/wire/TABLES.md.
const (
	spareAge         = 100 * time.Millisecond
	spareLifetimeMin = time.Second
	spareLifetimeMax = 30 * time.Second
	sparesMax        = 4096
	sparePauseMin    = 4
	sparePauseMax    = 4096
)

// shelvesMax bounds the memory of a pool, and the work of its timer, in a program that makes up ever new labels.
const shelvesMax = 64

// A spare is a transaction that a commit has begun, for a later transaction that only writes.
type spare struct {
	pointer uint64
	arrived instant
}

// spareOptions is what a spare must have in common with the transaction that uses it.
type spareOptions struct {
	serializable bool
	lifetime     time.Duration
	label        string
}

func (o *tableBegin) spareOptions() spareOptions {
	return spareOptions{serializable: o.serializable, lifetime: o.lifetime, label: o.label}
}

func (o *tableBegin) allowsSpare() bool {
	return o.lifetime == 0 || spareLifetimeMin <= o.lifetime && o.lifetime <= spareLifetimeMax
}

func (o *spareOptions) appendBegin(b []byte) []byte {
	begin := tableBegin{serializable: o.serializable, lifetime: o.lifetime, label: o.label}
	return begin.append(b)
}

// A shelf has the spares with one set of options.
type shelf struct {
	options   spareOptions
	spares    []spare // oldest first
	busyUntil instant // before then, a commit that has found no spare asks for one
}

// A sparePool has the spares of one connection. Its lock may be held while the connection's is taken, but not the reverse.
type sparePool struct {
	conn     *conn
	due      atomic.Int64  // the commits that were sent with a wish for a spare, and have not finished
	noneDue  chan struct{} // a hint for close that due has reached 0
	mu       sync.Mutex
	shelves  map[spareOptions]*shelf
	latest   *shelf // saves a lookup, since most programs have one set of options
	unused   int    // the spares on all shelves
	pause    int    // the length of the next pause follows from it
	skips    int    // the transactions that the current pause has left
	expiring bool   // a timer will call expire
	closed   bool
}

func (p *sparePool) init(owner *conn) {
	p.conn, p.noneDue, p.shelves = owner, make(chan struct{}, 1), map[spareOptions]*shelf{}
}

// find returns nil if these options have no shelf. The caller holds mu.
func (p *sparePool) find(options spareOptions) *shelf {
	if p.latest == nil || p.latest.options != options {
		p.latest = p.shelves[options]
	}
	return p.latest
}

// findOrAdd returns nil if there is no space for another shelf. The caller holds mu.
func (p *sparePool) findOrAdd(options spareOptions) *shelf {
	if found := p.find(options); found != nil {
		return found
	}
	if len(p.shelves) == shelvesMax {
		maps.DeleteFunc(p.shelves, func(_ spareOptions, s *shelf) bool { return len(s.spares) == 0 })
	}
	if len(p.shelves) < shelvesMax {
		p.latest = &shelf{options: options}
		p.shelves[options] = p.latest
	}
	return p.latest
}

// take returns the newest spare with these options or 0, and whether the commit should ask for the next.
func (p *sparePool) take(options spareOptions, now instant) (pointer uint64, wantsNext bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.skips > 0 {
		p.skips--
		return 0, false
	}
	s := p.find(options)
	if s == nil || p.closed || p.conn.broken.Load() {
		return 0, false
	}
	if last := len(s.spares) - 1; last >= 0 && now.since(s.spares[last].arrived) < spareAge {
		pointer, s.spares = s.spares[last].pointer, s.spares[:last]
		p.unused--
	}
	return pointer, (pointer != 0 || now < s.busyUntil) && p.unused < sparesMax
}

var errSpareUnasked error = errorf(ErrProtocol, "it has a spare that was not asked for")

// readWithSpare takes the body of a reply that has the flag CHAINED.
func (r *request) readWithSpare(body []byte) error {
	end := len(body) - 8
	if !r.wantsSpare {
		return errSpareUnasked
	} else if end < 1 {
		return errorf(ErrProtocol, "it has only %d bytes, too few for a result and a spare", len(body))
	} else if r.sparePointer = le.Uint64(body[end:]); r.sparePointer == 0 {
		return errorf(ErrProtocol, "the pointer of its spare is 0")
	}
	r.keepReply(body[:end])
	return nil
}

// receive follows each commit that was counted as due, whether or not its caller still waits. The pointer is 0 if it has brought no spare.
func (p *sparePool) receive(options spareOptions, pointer uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pointer != 0 {
		p.keep(options, pointer)
	}
	if p.due.Add(-1) == 0 && p.closed {
		hint(p.noneDue)
	}
}

// keep is for a caller that holds mu.
func (p *sparePool) keep(options spareOptions, pointer uint64) {
	s := p.findOrAdd(options)
	if s == nil || p.closed {
		p.conn.abortTableTx(pointer)
		return
	}
	s.spares = append(s.spares, spare{pointer: pointer, arrived: p.conn.heard()})
	if p.unused++; !p.expiring {
		p.expiring = true
		time.AfterFunc(spareAge, p.expire)
	}
}

// noteDecision records that a transaction that could have used a spare has just committed, or failed a condition.
func (p *sparePool) noteDecision(options spareOptions, hasCommittedInSpare bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.findOrAdd(options); s != nil {
		s.busyUntil = p.conn.heard().add(spareAge)
	}
	if hasCommittedInSpare {
		p.pause /= 2
	}
}

// noteMiss records that the commit of a spare has failed, and starts a pause.
func (p *sparePool) noteMiss() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pause = min(max(4*p.pause, sparePauseMin), sparePauseMax)
	p.skips = p.pause
}

// expire aborts the spares that are too old, or all of a closed pool.
func (p *sparePool) expire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.conn.client.clock.now()
	oldest := now
	for _, s := range p.shelves {
		for len(s.spares) > 0 && (p.closed || now.since(s.spares[0].arrived) >= spareAge) {
			p.conn.abortTableTx(s.spares[0].pointer)
			s.spares = s.spares[1:]
			p.unused--
		}
		if len(s.spares) > 0 {
			oldest = min(oldest, s.spares[0].arrived)
		}
	}
	if p.expiring = p.unused > 0; p.expiring {
		time.AfterFunc(spareAge-now.since(oldest), p.expire)
	}
}

// close aborts all spares, and waits briefly until the server has read that. It would otherwise count them as abandoned.
func (p *sparePool) close() {
	p.mu.Lock()
	p.closed = true
	hasAny := p.unused > 0 || p.due.Load() > 0
	p.mu.Unlock()
	if !hasAny {
		return
	}
	client, start := p.conn.client, time.Now()
	// A commit that hangs must leave time to abort the other spares.
	for p.due.Load() > 0 && client.wait(client.life, p.noneDue, start.Add(closeWait/2)) {
	}
	p.expire()
	p.conn.ping(start.Add(closeWait))
}
