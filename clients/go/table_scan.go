package seriatim

import (
	"bytes"
	"context"
	"encoding/binary"
	"math"
	"strings"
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

// A ScanOption narrows a scan.
type ScanOption func(*scanRange)

// Prefix selects the keys that start with prefix.
func Prefix(prefix string) ScanOption { return func(r *scanRange) { r.prefix = prefix } }

// StartAt selects this key and those after it.
func StartAt(key string) ScanOption { return func(r *scanRange) { r.start = key } }

// EndBefore selects the keys before this one.
func EndBefore(key string) ScanOption { return func(r *scanRange) { r.end, r.hasEnd = key, true } }

// Limit ends the scan after n entries.
func Limit(n int) ScanOption { return func(r *scanRange) { r.limit = n } }

// A scanRange is the keys that a scan has yet to return. The transaction keeps only this, so an abandoned scan's page is freed.
type scanRange struct {
	table, prefix, start, end string
	started, hasEnd           bool // once it has started, start is its last key
	limit                     int
	current                   bool // it has a page, which no write has made stale
}

func (r *scanRange) contains(key string) bool {
	return (key > r.start || key == r.start && !r.started) && (!r.hasEnd || key < r.end) && strings.HasPrefix(key, r.prefix)
}

// noteWrite returns true if further writes make no difference.
func (r *scanRange) noteWrite(table, key string) bool {
	r.current = r.current && r.limit > 0 && !(table == r.table && r.contains(key))
	return !r.current
}

// A Scan reads a range page by page, for one goroutine. It needs no closing. Check [Scan.Err] after the loop, or use [Scan.All].
type Scan struct {
	reader   *TableReader
	rest     *scanRange
	page     decoder
	keys     string // those of the page's remaining entries, joined, so that an entry allocates nothing
	more     bool   // there may be entries after the page
	pageSize int
	entry    Entry
	err      error
}

// Scan returns the entries of a table in ascending order of their keys. It reads nothing before [Scan.Next]. Each step shows the
// writes that the transaction has made before it.
func (r *TableReader) Scan(table string, options ...ScanOption) *Scan {
	rest := &scanRange{table: table, limit: math.MaxInt}
	for _, option := range options {
		if option == nil {
			return &Scan{err: errorf(ErrInvalidArgument, "an option is nil")}
		}
		option(rest)
	}
	if rest.limit < 0 {
		return &Scan{err: errorf(ErrInvalidArgument, "the limit of a scan is negative")}
	} else if err := checkKeys(table, rest.prefix, rest.start, rest.end); err != nil {
		return &Scan{err: err}
	}
	return &Scan{reader: r, rest: rest, err: r.err()}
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
		call := s.reader.client.newCall(ctx)
		s.err = s.reader.fail(&call, s.fetch(&call))
	}
	if s.err != nil || !s.step() {
		rest.limit = 0
		return false
	}
	return true
}

// step moves to the next entry of the page. It returns false if there is none, or if a write has made the page stale.
func (s *Scan) step() bool {
	s.reader.stepping.Lock()
	defer s.reader.stepping.Unlock()
	rest := s.rest
	if !rest.current || rest.limit == 0 || len(s.page.rest) == 0 {
		return false
	}
	keyBytes := len(s.page.bytes())
	s.entry, s.keys = Entry{Key: s.keys[:keyBytes], Value: s.page.bytes()}, s.keys[keyBytes:]
	rest.start, rest.started, rest.limit = s.entry.Key, true, rest.limit-1
	return true
}

func (s *Scan) fetch(call *call) (err error) {
	r, rest := s.reader, s.rest
	if s.pageSize = min(4*s.pageSize, itemsMax); !rest.current {
		s.pageSize, rest.current = firstPageEntries, true // also after a stale page, since the next write may drop this one too
		if r.writable {
			r.scans = append(r.scans, rest)
		}
	}
	b := appendText(appendText(appendText(make([]byte, 0, 128), rest.table), rest.prefix), rest.start)
	if b = append(b, bit(rest.started, 1), bit(rest.hasEnd, 1)); rest.hasEnd {
		b = appendText(b, rest.end)
	}
	if s.page, err = r.read(call, actionScan, appendVarint(b, uint64(min(s.pageSize, rest.limit)))); err != nil {
		return err
	}
	if s.more = s.page.flag(); s.more && len(s.page.rest) == 0 {
		s.page.fail("a page of a scan is empty, but not the last")
	}
	if s.page.err != nil {
		return s.page.err
	}
	s.keys, err = joinKeys(s.page, *rest)
	return err
}

// joinKeys checks the entries of a page against the range, and returns their keys as one string. The string is a copy, so a key that
// the caller keeps does not keep the values in memory.
func joinKeys(page decoder, rest scanRange) (string, error) {
	var onStack [1024]byte
	joined := onStack[:0]
	var first, last []byte
	isInOrder, count := true, 0
	for ; len(page.rest) > 0; page.bytes() {
		key := page.bytes()
		if count++; count == 1 {
			first = key
		} else if bytes.Compare(last, key) >= 0 {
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
func (s *Scan) Err() error { return s.err }

// All returns the remaining entries as an iterator, for a range loop in Go 1.23 or later. An error is its last element.
func (s *Scan) All(ctx context.Context) func(yield func(Entry, error) bool) {
	return func(yield func(Entry, error) bool) {
		for s.Next(ctx) {
			if !yield(s.entry, nil) {
				return
			}
		}
		if s.err != nil {
			yield(Entry{}, s.err)
		}
	}
}
