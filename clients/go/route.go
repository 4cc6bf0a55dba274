package seriatim

import (
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	learnedMax   = 8 // addresses from redirects
	firstTurnMax = time.Second
)

// A route chooses the next candidate to connect to, and remembers what each said. It does no I/O and never waits. The terms and
// the rules are those of "Finding a server" in formats/wire/PROTOCOL.md.
type route struct {
	given                 []address
	firstLimit, lastLimit time.Duration // of a turn
	several               atomic.Bool   // there is another address or candidate to go to

	mu       sync.Mutex
	targets  []*target // the given addresses, then the learned ones
	round    int
	limit    time.Duration
	ranOut   bool  // a turn of this round did
	answered bool  // some server has answered a hello
	refusal  error // the most telling so far
}

// A target is an address with the candidates behind it.
type target struct {
	address
	candidates []*candidate // of a name: its last answer
	stale      bool         // a lookup is to be started
	looking    bool
	lookupErr  error
	urgent     bool // a redirect named it before it had an answer
}

type candidate struct {
	target *target
	socket string
	round  int  // the last in which it has had its turn
	urgent bool // it goes before the others
	said   error
}

// A turn is one attempt to connect, and the connection that results.
type turn struct {
	*candidate
	limit      time.Duration
	redirected bool
}

var (
	errNotTried  = errors.New("not tried yet")
	errNoAnswer  = errors.New("no answer yet")
	errConnected = errors.New("it answered the hello")
)

func newRoute(given []address, s *settings) *route {
	r := &route{given: given, firstLimit: min(firstTurnMax, s.silenceTimeout, s.replyTimeout), lastLimit: s.replyTimeout}
	r.limit = r.firstLimit
	for _, a := range given {
		r.target(a)
	}
	return r
}

// target finds or adds an address. The caller holds mu.
func (r *route) target(a address) *target {
	if i := slices.IndexFunc(r.targets, func(t *target) bool { return t.address == a }); i >= 0 {
		return r.targets[i]
	}
	if len(r.targets) == len(r.given)+learnedMax {
		r.targets = slices.Delete(r.targets, len(r.given), len(r.given)+1)
	}
	t := &target{address: a, stale: a.isName(), lookupErr: errNoAnswer}
	r.targets = append(r.targets, t)
	if !a.isName() {
		r.setCandidates(t, []string{a.socket})
	}
	r.several.Store(len(r.targets) > 1)
	return t
}

func (r *route) setCandidates(t *target, sockets []string) {
	known := t.candidates
	t.candidates = nil
	for _, socket := range sockets {
		same := func(c *candidate) bool { return c.socket == socket }
		if i := slices.IndexFunc(known, same); i < 0 {
			known = append(known, &candidate{target: t, socket: socket, urgent: t.urgent, said: errNotTried})
			t.candidates = append(t.candidates, known[len(known)-1])
		} else if !slices.ContainsFunc(t.candidates, same) {
			t.candidates = append(t.candidates, known[i])
		}
	}
	t.urgent = false
	r.several.Store(len(r.targets) > 1 || len(t.candidates) > 1)
}

// candidates returns all, in the order of their turns. The caller holds mu.
func (r *route) candidates() (all []*candidate) {
	for _, t := range r.targets {
		all = append(all, t.candidates...)
	}
	return all
}

func (r *route) beginRound() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.round++; r.ranOut {
		r.limit, r.ranOut = min(2*r.limit, r.lastLimit), false
	}
	for _, t := range r.targets {
		t.stale = t.isName() && !t.looking
	}
}

// beginLookups returns the names to look up now. Each must be passed to endLookup.
func (r *route) beginLookups() (names []*target) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, t := range r.targets {
		if t.stale {
			t.stale, t.looking, names = false, true, append(names, t)
		}
	}
	return names
}

func (r *route) endLookup(t *target, answer []net.IPAddr, err error) {
	var sockets []string
	for _, ip := range answer {
		sockets = append(sockets, net.JoinHostPort(ip.String(), t.port))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if t.looking = false; err != nil {
		t.lookupErr = err
	} else if len(sockets) > 0 {
		r.setCandidates(t, sockets)
	}
}

// beginTurn returns false if all candidates have had their turn in this round. A lookup may still add one.
func (r *route) beginTurn() (turn, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := r.candidates()
	i := slices.IndexFunc(all, func(c *candidate) bool { return c.urgent })
	if i < 0 {
		if i = slices.IndexFunc(all, func(c *candidate) bool { return c.round < r.round }); i < 0 {
			return turn{}, false
		}
	}
	t := turn{candidate: all[i], limit: r.lastLimit, redirected: all[i].urgent}
	if r.several.Load() || t.target.looking {
		t.limit = r.limit
	}
	if t.round, t.urgent = r.round, false; t.said == errNotTried {
		t.said = errNoAnswer
	}
	return t, true
}

func (r *route) connected(t turn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t.said, r.answered = errConnected, true
}

// endTurn notes why an attempt or its connection has ended. After a connection that has served, the caller begins a round. The
// result says whether this was the second redirect in a row.
func (r *route) endTurn(t turn, why error, served bool) (bounced bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, silent := why.(silence)
	_, sentAway := why.(*ServerError)
	if t.said == errConnected { // Nothing after the hello is a refusal.
		t.said = &setback{why}
	} else if t.said = why; isRefusal(why) && (r.refusal == nil || !errors.Is(why, ErrProtocol)) {
		r.refusal = why
	}
	r.ranOut = r.ranOut || silent
	if served {
		r.limit, r.ranOut = r.firstLimit, false
		for _, c := range r.candidates() {
			c.urgent = false
		}
		// A connection that was merely cut is best replaced by one to the same server. Otherwise that has had its turn.
		t.round, t.urgent = r.round+1, !silent && !sentAway
	}
	leader, redirects := leaderIn(why)
	if !redirects {
		return false
	}
	bounced = t.redirected && !served
	named := r.target(leader)
	named.urgent = len(named.candidates) == 0
	for _, c := range named.candidates {
		c.urgent = !bounced || c.round < r.round // Members that name each other must not keep the rest from their turns.
	}
	return bounced
}

// leaderIn returns the address to which an error redirects, if any.
func leaderIn(err error) (address, bool) {
	if refusal, ok := err.(*ServerError); ok && refusal.Code == codeNotLeader {
		leader, err := parseHostPort(refusal.Message)
		return leader, err == nil
	}
	return address{}, false
}

// verdict returns the error with which calls fail after this round, or nil if they go on waiting.
func (r *route) verdict(impatient bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	impatient = impatient && !r.answered
	var refusal error
	for _, t := range r.targets {
		if t.looking || len(t.candidates) == 0 && !(impatient && nothingListens(t.lookupErr)) {
			return nil // The answer may bring a server.
		}
		for _, c := range t.candidates {
			switch {
			case c.round < r.round:
				return nil
			case isRefusal(c.said):
				if refusal == nil || errors.Is(refusal, ErrProtocol) {
					refusal = c.said
				}
			case !nothingListens(c.said) || !impatient && !strings.HasPrefix(c.socket, "[::1]:"):
				return nil
			}
		}
	}
	if refusal != nil {
		return withReport(refusal, r.report())
	} else if impatient {
		return errorf(ErrUnavailable, "cannot connect: %s; to wait for a server that is starting, give the context a deadline", r.report())
	}
	return nil
}

// explain returns what each candidate said last, and the refusal that is to blame if no server has ever answered.
func (r *route) explain() (report string, refusal error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.answered {
		return r.report(), nil
	}
	return r.report(), r.refusal
}

// report is for a caller that holds mu.
func (r *route) report() string {
	var lines []string
	for _, t := range r.targets {
		if len(t.candidates) == 0 {
			lines = append(lines, t.text+": the name has no address: "+t.lookupErr.Error())
		}
		for _, c := range t.candidates {
			name := t.text
			if t.isName() {
				name += " at " + c.socket
			}
			lines = append(lines, name+": "+describe(c.said))
		}
	}
	return strings.Join(lines, "; ")
}

// withReport returns an error of the refusal's type and kind, whose text is about all candidates.
func withReport(refusal error, report string) error {
	if original, ok := refusal.(*ServerError); ok {
		reported := *original
		reported.report = report
		return &reported
	}
	reported := *refusal.(*failure)
	reported.message = "cannot connect: " + report
	return &reported
}
