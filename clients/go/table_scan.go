package seriatim

import (
	"bytes"
	"context"
	"encoding/binary"
	"iter"
	"slices"
	"strings"
	"sync/atomic"
)

const firstPageEntries = 128

// An Entry is a key with its value.
type Entry struct {
	Key   string
	Value []byte
}

// Counter returns the number that the value stands for in a table of counters.
func (e Entry) Counter() (int64, error) {
	if len(e.Value) != 8 {
		return 0, errorf(ErrInvalidArgument, "the value of %q is no counter: it has %d bytes instead of 8", e.Key, len(e.Value))
	}
	return int64(binary.BigEndian.Uint64(e.Value)), nil
}

// A ScanOption describes a range of keys: for a scan, a page, a count or a deletion.
type ScanOption func(*scanRange)

// Prefix selects the keys that start with prefix. For keys that are tuples, use [TuplePrefix].
func Prefix(prefix string) ScanOption {
	return func(r *scanRange) { r.prefix, r.isTuplePrefix, r.hasPrefix = prefix, false, true }
}

// TuplePrefix selects the keys that are tuples and start with these elements. It differs from the [Prefix] of their [Key], which for
// "a" would also select a tuple that starts with "a\x00b".
func TuplePrefix(elements ...any) ScanOption {
	prefix := Key(elements...)
	return func(r *scanRange) { r.prefix, r.isTuplePrefix, r.hasPrefix = prefix, true, true }
}

// StartAt selects this key and those above it, in either direction. Beside a prefix, the key must have that prefix.
func StartAt(key string) ScanOption { return func(r *scanRange) { r.start = key } }

// EndBefore selects the keys below this one, in either direction. Beside a prefix, the key must have that prefix.
func EndBefore(key string) ScanOption {
	return func(r *scanRange) { r.end, r.hasEnd = key, true }
}

// Limit ends the range after n keys.
func Limit(n int) ScanOption { return func(r *scanRange) { r.limit = n } }

// Reverse goes through the range from its highest key to its lowest.
func Reverse() ScanOption { return func(r *scanRange) { r.reverse = true } }

// KeysOnly leaves out the values, so each [Entry] has a nil Value.
func KeysOnly() ScanOption { return func(r *scanRange) { r.keysOnly = true } }

// A scanRange is the keys that a scan has yet to return. The transaction keeps only this, so an abandoned scan's page is freed.
type scanRange struct {
	table, prefix, start, end string
	started, hasEnd           bool // Once an ascending scan has started, start is its last key. In a reverse scan, end is.
	limit                     int
	reverse, keysOnly         bool
	hasPrefix, isTuplePrefix  bool
	current                   bool // it has a page, which no write has made stale
}

// newScanRange returns a range even with an error.
func newScanRange(table string, options []ScanOption) (*scanRange, error) {
	r := &scanRange{table: table, limit: noLimit}
	for _, option := range options {
		if option == nil {
			return r, errorf(ErrInvalidArgument, "an option is nil")
		}
		option(r)
	}
	if r.limit < 0 {
		return r, errorf(ErrInvalidArgument, "the limit of a scan is negative")
	} else if err := checkKeys(table, r.prefix, r.start, r.end); err != nil {
		return r, err
	}
	startLacksPrefix := r.start != "" && !strings.HasPrefix(r.start, r.prefix)
	endLacksPrefix := r.hasEnd && !strings.HasPrefix(r.end, r.prefix)
	if startLacksPrefix || endLacksPrefix { // The caller has probably taken it for relative to the prefix.
		const format = "the start or the end of a range in table %q lacks the range's prefix: pass whole keys, or no prefix"
		return r, errorf(ErrInvalidArgument, format, table)
	}
	// After a packed tuple, the byte FF can only continue the tuple's last element. A prefix of the greatest length has nothing after it.
	if r.isTuplePrefix && len(r.prefix) < keyBytesMax {
		if end := r.prefix + "\xff"; !r.hasEnd || end < r.end {
			r.end, r.hasEnd = end, true
		}
	}
	return r, nil
}

// appendBounds appends the fields that the action Scan and a selection share.
func (r *scanRange) appendBounds(b []byte) []byte {
	b = appendText(appendText(appendText(b, r.table), r.prefix), r.start)
	if b = append(b, bit(r.started, 1), bit(r.hasEnd, 1)); r.hasEnd {
		b = appendText(b, r.end)
	}
	return b
}

func (r *scanRange) appendSelection(b []byte, most int, cursor string) []byte {
	if most == noLimit {
		most = 0
	}
	return appendText(append(appendVarint(r.appendBounds(b), uint64(most)), bit(r.reverse, 1)), cursor)
}

func (r *scanRange) contains(key string) bool {
	return (key > r.start || key == r.start && !r.started) && (!r.hasEnd || key < r.end) && strings.HasPrefix(key, r.prefix)
}

// noteWrite returns true if further writes make no difference.
func (r *scanRange) noteWrite(table, key string) bool {
	r.current = r.current && r.limit > 0 && !(table == r.table && r.contains(key))
	return !r.current
}

// noteRangeWrite is noteWrite for a write to keys that the client does not know.
func (r *scanRange) noteRangeWrite(table string) bool {
	r.current = r.current && table != r.table
	return !r.current
}

// A Scan reads a range page by page, for one goroutine. It needs no closing. Check [Scan.Err] after the loop, or use [Scan.All].
type Scan struct {
	reader   *TableReader
	shared   *scanState // the reader's
	rest     *scanRange
	page     decoder
	keys     string // those of the page's remaining entries, joined, so that an entry allocates nothing
	more     bool   // there may be entries after the page
	pageSize int
	entry    Entry
	err      error

	written      *writtenKeys // nil in a snapshot
	writesBefore int          // how many of those precede the scan
	isChecked    atomic.Bool  // Err was called
}

// Scan returns the entries of a table in ascending order of their keys, or in [Reverse]. It reads nothing before [Scan.Next].
//
// The scan shows the transaction's earlier writes, and skips a key that is deleted meanwhile. If it reaches a key that the transaction
// has written since this call, or goes on after a new job in its table, it fails the transaction with [ErrInvalidArgument].
func (r *TableReader) Scan(table string, options ...ScanOption) *Scan {
	rest, err := newScanRange(table, options)
	if err != nil {
		return r.refuseScan(err)
	}
	scan := &Scan{reader: r, shared: r.ownScanState(), rest: rest, err: r.err()}
	if r.writable {
		scan.written, scan.writesBefore = scan.shared.watchWrites(table)
	}
	return scan
}

// refuseScan returns a scan that has only an error. A loop that does not check the error takes the range for empty.
func (r *TableReader) refuseScan(err error) *Scan {
	scan := &Scan{err: err}
	if r.writable {
		shared := r.ownScanState()
		shared.stepping.Lock()
		defer shared.stepping.Unlock()
		shared.refused = append(shared.refused, scan)
	}
	return scan
}

func (r *TableReader) uncheckedScanError() (err error) {
	r.withScans(func(s *scanState) {
		if i := slices.IndexFunc(s.refused, func(scan *Scan) bool { return !scan.isChecked.Load() }); i >= 0 {
			err = s.refused[i].err
		}
	})
	return err
}

// Next moves to the next entry. It returns false at the end, and after an error.
func (s *Scan) Next(ctx context.Context) bool {
	if s.entry = (Entry{}); s.err != nil {
		return false
	}
	if ctx.Err() == nil && s.reader.err() == nil && s.step() {
		return true
	}
	if s.err = s.reader.enter(ctx); s.err != nil {
		return false
	}
	defer s.reader.leave()
	rest := s.rest
	if rest.limit > 0 && (!rest.current || s.more && len(s.page.rest) == 0) {
		call := s.reader.newCall(ctx)
		s.err = s.reader.fail(&call, s.fetch(&call))
	}
	if s.err != nil || !s.step() {
		rest.limit = 0
		return false
	}
	return true
}

// step moves to the next entry of the page. It returns false if there is none, if a write has made the page stale, or if the
// step has failed the transaction.
func (s *Scan) step() bool {
	s.shared.stepping.Lock()
	defer s.shared.stepping.Unlock()
	rest := s.rest
	if rest.limit > 0 && s.written != nil && s.written.lastJob > s.writesBefore {
		s.meetsOwnWrite("a job")
		return false
	} else if !rest.current || rest.limit == 0 || len(s.page.rest) == 0 {
		return false
	}
	keyBytes := len(s.page.bytes())
	if key := s.keys[:keyBytes]; s.written != nil && s.written.lastPut[key] > s.writesBefore {
		s.meetsOwnWrite("the key " + readableKey(key))
		return false
	}
	s.entry, s.keys = Entry{Key: s.keys[:keyBytes], Value: rest.readValue(&s.page)}, s.keys[keyBytes:]
	if rest.limit--; rest.reverse {
		rest.end, rest.hasEnd = s.entry.Key, true
	} else {
		rest.start, rest.started = s.entry.Key, true
	}
	return true
}

func (s *Scan) fetch(call *call) (err error) {
	r, rest := s.reader, s.rest
	if s.pageSize = min(4*s.pageSize, itemsMax); !rest.current {
		s.pageSize, rest.current = firstPageEntries, true // also after a stale page, since the next write may drop this one too
		if r.writable {
			s.shared.current = append(s.shared.current, rest)
		}
	}
	most := min(s.pageSize, rest.limit)
	if rest.reverse || rest.keysOnly {
		err = s.fetchByQuery(call, most)
	} else {
		err = s.fetchByScan(call, most)
	}
	if err == nil {
		s.keys, err = joinKeys(s.page, rest)
	}
	return err
}

func (s *Scan) fetchByScan(call *call, most int) (err error) {
	if s.page, err = s.reader.read(call, actionScan, appendVarint(s.rest.appendBounds(make([]byte, 0, 128)), uint64(most))); err != nil {
		return err
	}
	if s.more = s.page.flag(); s.more && len(s.page.rest) == 0 {
		s.page.fail("a page of a scan is empty, but not the last")
	}
	return s.page.err
}

// fetchByQuery follows the server's cursor only across results without entries. Otherwise the scan goes on from the last key that it
// has returned, because a write may make it drop the rest of a page.
func (s *Scan) fetchByQuery(call *call, most int) (err error) {
	kind := byte(partEntries)
	if s.rest.keysOnly {
		kind = partKeys
	}
	for cursor := ""; ; {
		head := append(appendLimitMark([]byte{2}, s.rest.table), kind)
		if s.page, err = s.reader.read(call, actionQuery, s.rest.appendSelection(head, most, cursor)); err != nil {
			return err
		}
		s.page.countUpTo(0)
		next, count := s.page.text(), s.page.countUpTo(most)
		if s.more = next != ""; s.more && next == cursor || (count == 0) != (len(s.page.rest) == 0) {
			s.page.fail("a page of a scan lacks its entries")
		}
		if s.page.err != nil || count > 0 || !s.more {
			return s.page.err
		}
		cursor = next
	}
}

// readValue reads the value that follows a key in a page, if the scan has values.
func (r *scanRange) readValue(page *decoder) []byte {
	if r.keysOnly {
		return nil
	}
	return page.bytes()
}

// joinKeys checks the entries of a page against the range, and returns their keys as one string. The string is a copy, so a key that
// the caller keeps does not keep the values in memory.
func joinKeys(page decoder, rest *scanRange) (string, error) {
	var onStack [1024]byte
	joined := onStack[:0]
	var first, last []byte
	isInOrder, count, order := true, 0, -1
	if rest.reverse {
		order = 1
	}
	for ; len(page.rest) > 0; rest.readValue(&page) {
		key := page.bytes()
		if count++; count == 1 {
			first = key
		} else if bytes.Compare(last, key) != order {
			isInOrder = false
		}
		joined, last = append(joined, key...), key
	}
	keys := string(joined)
	// If the range has the first and the last key, it has all keys between them.
	if count > 0 && !(isInOrder && rest.contains(keys[:len(first)]) && rest.contains(keys[len(keys)-len(last):])) {
		page.fail("a key of a scan is out of order or out of range")
	}
	return keys, page.err
}

// Entry returns the entry to which [Scan.Next] has moved. The caller may keep it.
func (s *Scan) Entry() Entry { return s.entry }

// Err returns the error that has ended the scan, if any.
func (s *Scan) Err() error {
	s.isChecked.Store(true)
	return s.err
}

// All returns the remaining entries as an iterator. An error is its last element.
func (s *Scan) All(ctx context.Context) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		for s.Next(ctx) {
			if !yield(s.entry, nil) {
				return
			}
		}
		if err := s.Err(); err != nil {
			yield(Entry{}, err)
		}
	}
}
