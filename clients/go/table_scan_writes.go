package seriatim

// What a transaction's writes mean for its open scans. A write makes a page that has its key stale. A row that was written after the
// creation of a scan also fails that scan: a loop that moves each row to a later key would meet the row again, and a loop that got the
// old value instead would overwrite its own update.

import (
	"slices"
	"strings"
	"sync"
)

// A scanState is what a transaction knows of its scans. The writes of a transaction without scans need neither it nor its lock.
type scanState struct {
	current []*scanRange // those whose pages a write could make stale; guarded by the transaction's turn

	// A scan steps within its page without the turn. This guards the ranges of the scans between such a step and a write, and the
	// two fields below.
	stepping sync.Mutex
	written  map[string]*writtenKeys // for each table that has had a scan
	refused  []*Scan
}

func (r *TableReader) ownScanState() *scanState {
	if r.scans.Load() == nil {
		r.scans.CompareAndSwap(nil, new(scanState))
	}
	return r.scans.Load()
}

// writtenKeys numbers the writes to one table since its first scan, from 1.
type writtenKeys struct {
	count   int
	lastPut map[string]int // for each key, its latest put, add or set
	lastJob int            // the latest job, whose key only the server knows
}

// watchWrites returns the writes to a table, and their number so far.
func (s *scanState) watchWrites(table string) (*writtenKeys, int) {
	s.stepping.Lock()
	defer s.stepping.Unlock()
	if s.written == nil {
		s.written = map[string]*writtenKeys{}
	}
	if s.written[table] == nil {
		s.written[table] = new(writtenKeys)
	}
	return s.written[table], s.written[table].count
}

// withScans calls use with the scans' lock, unless the transaction has had no scan.
func (r *TableReader) withScans(use func(*scanState)) {
	if s := r.scans.Load(); s != nil {
		s.stepping.Lock()
		defer s.stepping.Unlock()
		use(s)
	}
}

func (tx *TableTx) noteWrite(table, key string, isDelete bool) {
	tx.withScans(func(s *scanState) {
		s.current = slices.DeleteFunc(s.current, func(scan *scanRange) bool { return scan.noteWrite(table, key) })
		if written := s.written[table]; written != nil && !isDelete {
			if written.lastPut == nil {
				written.lastPut = map[string]int{}
			}
			written.count++
			written.lastPut[strings.Clone(key)] = written.count // Without the copy, the key of every write would have to be on the heap.
		}
	})
}

// noteRangeWrite tells the open scans of a write to a table whose keys the client does not know.
func (tx *TableTx) noteRangeWrite(table string) {
	tx.withScans(func(s *scanState) {
		s.current = slices.DeleteFunc(s.current, func(scan *scanRange) bool { return scan.noteRangeWrite(table) })
	})
}

// noteNewJob fails the next step of each scan of the queue, because the job may lie anywhere in it.
func (tx *TableTx) noteNewJob(queue string) {
	tx.withScans(func(s *scanState) {
		if written := s.written[queue]; written != nil {
			written.count++
			written.lastJob = written.count
		}
	})
}

// meetsOwnWrite fails the scan and its transaction.
func (s *Scan) meetsOwnWrite(what string) {
	const format = "a scan of table %q has met %s that its transaction has written since the scan began: " +
		"read the scan's entries into a list before the loop writes, as with Query.Scan"
	s.err = errorf(ErrInvalidArgument, format, s.rest.table, what)
	s.reader.setFailure(s.err)
}
