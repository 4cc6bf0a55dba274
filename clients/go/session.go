package seriatim

import "sync"

// A session is what the client knows about its sequencer, across connections.
type session struct {
	mu     sync.Mutex
	latest knowledge
}

// knowledge is noted when a request is sent. The reply is read against it.
type knowledge struct {
	base         *view
	drops        int    // how often the bases were dropped
	pointer, csn uint64 // the highest seen, below which no later reply may go
}

func (s *session) known() knowledge {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.latest
}

func (s *session) sawCommit(csn uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latest.csn = max(s.latest.csn, csn)
}

// sawPointers checks count new pointers against the highest that was known before their request.
func (s *session) sawPointers(first, count uint64, before knowledge) error {
	if first <= before.pointer {
		return errorf(ErrWentBack, "it issued pointer %d after %d; stop, and check its data directory", first, before.pointer)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latest.pointer = max(s.latest.pointer, first+count-1)
	return nil
}

// readBegin reads the reply to a begin of count transactions. With errMismatch they have begun, and must be aborted.
func (s *session) readBegin(d *decoder, count uint64, before knowledge) (first uint64, v *view, err error) {
	if first, err = d.pointers(count); err != nil {
		return 0, nil, err
	}
	if err = s.sawPointers(first, count, before); err != nil {
		return 0, nil, err
	}
	v, err = s.readView(d, before)
	return first, v, err
}

// readView reads and checks a snapshot, and keeps the newest as the base of later requests.
func (s *session) readView(d *decoder, before knowledge) (*view, error) {
	v, err := d.view(before.base, s.known().base)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err == errMismatch:
		s.latest.base = nil
		s.latest.drops++
		return nil, err
	case err != nil:
		return nil, err
	case before.base != nil && before.drops != s.latest.drops:
		return nil, errMismatch // Its base may be the damaged one.
	case v.csn < before.csn:
		return nil, errorf(ErrWentBack, "a snapshot ends at commit %d, after %d; stop, and check its data directory", v.csn, before.csn)
	}
	s.latest.csn = max(s.latest.csn, v.csn)
	if base := s.latest.base; v.number != 0 && (base == nil || base.boot != v.boot || base.number < v.number) {
		s.latest.base = v
	}
	return v, nil
}
