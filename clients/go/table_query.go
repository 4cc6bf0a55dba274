package seriatim

import (
	"context"
	"math"
	"slices"
	"strings"
)

const (
	queryPartsMax      = 256 // of one request
	cursorBytesMax     = 4 * keyBytesMax
	pageEntriesDefault = 100
)

// A Query collects reads of any tables, which [TableReader.Read] or [DB.Read] then makes in one request. Each method adds a read, and
// returns the place of its result. The zero value is an empty query. A query can be read again, but by one goroutine at a time.
type Query struct {
	parts []queryPart
	err   error // of the first argument that was refused
}

// A Result is the place where a successful read of a [Query] stores one of its results.
type Result[T any] struct{ Value T }

// A Page is some entries of a range, and the cursor for those that follow.
type Page struct {
	Entries []Entry
	// Cursor is empty on the last page. It is safe in a URL, stays valid in later transactions, and cannot lead outside the range.
	Cursor string
}

// Get adds a [TableReader.Get].
func (q *Query) Get(table, key string) *Result[[]byte] {
	return addPart(q, keysPart(partValues, table, key), func(p *queryPart) []byte { return p.values[0] })
}

// GetMany adds a [TableReader.GetMany].
func (q *Query) GetMany(table string, keys ...string) *Result[[][]byte] {
	return addPart(q, keysPart(partValues, table, keys...), func(p *queryPart) [][]byte { return p.values })
}

// Counter adds a [TableReader.Counter].
func (q *Query) Counter(table, key string) *Result[int64] {
	return addPart(q, keysPart(partCounters, table, key), func(p *queryPart) int64 { return p.counters[0] })
}

// Counters adds a [TableReader.Counters].
func (q *Query) Counters(table string, keys ...string) *Result[[]int64] {
	return addPart(q, keysPart(partCounters, table, keys...), func(p *queryPart) []int64 { return p.counters })
}

// Scan adds a read of all entries that [TableReader.Scan] would return.
func (q *Query) Scan(table string, options ...ScanOption) *Result[[]Entry] {
	return addPart(q, entriesPart(table, options), func(p *queryPart) []Entry { return p.entries })
}

// Keys adds a [TableReader.Keys].
func (q *Query) Keys(table string, options ...ScanOption) *Result[[]string] {
	return addPart(q, rangePart(partKeys, table, options), func(p *queryPart) []string {
		keys := make([]string, len(p.entries))
		for i, entry := range p.entries {
			keys[i] = entry.Key
		}
		return keys
	})
}

// Page adds a [TableReader.Page].
func (q *Query) Page(table, cursor string, options ...ScanOption) *Result[Page] {
	part := entriesPart(table, append([]ScanOption{Limit(pageEntriesDefault)}, options...))
	part.isPage = true
	switch part.cursor = cursor; {
	case part.err != nil:
	case part.rest.limit == 0:
		part.err = errorf(ErrInvalidArgument, "the limit of a page must be at least 1")
	case len(cursor) > cursorBytesMax || strings.Trim(cursor, cursorAlphabet) != "":
		part.err = errorf(ErrInvalidArgument, "%.40q is no cursor: pass the Cursor of the page before, or \"\" for the first page", cursor)
	}
	return addPart(q, part, func(p *queryPart) Page { return Page{Entries: p.entries, Cursor: p.cursor} })
}

const cursorAlphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"

// Count adds a [TableReader.Count].
func (q *Query) Count(table string, options ...ScanOption) *Result[int] {
	return addPart(q, rangePart(partSize, table, options), func(p *queryPart) int { return p.count })
}

func addPart[T any](q *Query, part queryPart, valueOf func(*queryPart) T) *Result[T] {
	result := new(Result[T])
	part.deliver = func(finished *queryPart) { result.Value = valueOf(finished) }
	if q.parts = append(q.parts, part); q.err == nil {
		q.err = part.err
	}
	return result
}

// Read makes all reads of a query, and stores their results. It takes one round trip for up to 255 reads, 4 096 keys and about 1 MiB.
func (r *TableReader) Read(ctx context.Context, query *Query) error {
	if query == nil {
		return errorf(ErrInvalidArgument, "the query is nil")
	} else if query.err != nil {
		return query.err
	}
	if err := r.enter(ctx); err != nil {
		return err
	}
	defer r.leave()
	call, parts := r.newCall(ctx), slices.Clone(query.parts)
	if err := r.finishParts(&call, parts); err != nil {
		return r.fail(&call, err)
	}
	for i := range parts {
		parts[i].deliver(&parts[i])
	}
	return nil
}

// Keys returns the keys of a range, without fetching their values. For a range that is too large for memory, scan with [KeysOnly].
func (r *TableReader) Keys(ctx context.Context, table string, options ...ScanOption) ([]string, error) {
	var q Query
	return q.Keys(table, options...).after(r.Read(ctx, &q))
}

// Count returns the number of keys in a range, or the [Limit] if there are more. The server visits each key, but sends none.
func (r *TableReader) Count(ctx context.Context, table string, options ...ScanOption) (int, error) {
	var q Query
	return q.Count(table, options...).after(r.Read(ctx, &q))
}

// Page returns up to [Limit] entries of a range, by default 100. The cursor is empty for the first page, and otherwise that of the
// page before, which must have had the same table and direction.
func (r *TableReader) Page(ctx context.Context, table, cursor string, options ...ScanOption) (Page, error) {
	var q Query
	return q.Page(table, cursor, options...).after(r.Read(ctx, &q))
}

// after returns the value together with the error of the read that has stored it.
func (r *Result[T]) after(readErr error) (T, error) { return r.Value, readErr }

// DeleteRange deletes the keys of a range, at most [Limit] of them, and returns their number. Unlike the other writes it takes a
// round trip. Each key counts towards the limits of the transaction, so use [DB.EmptyTable] for a whole table.
//
// The range needs a prefix, a start or an end. An empty prefix is refused, and an empty start is no bound, so that a missing input
// cannot delete the table.
func (tx *TableTx) DeleteRange(ctx context.Context, table string, options ...ScanOption) (int, error) {
	parts := []queryPart{rangePart(partDelete, table, options)}
	if err := parts[0].err; err != nil {
		return 0, tx.refuse(err)
	}
	const remedy = "to delete all keys, call DB.EmptyTable"
	if r := &parts[0].rest; r.hasPrefix && r.prefix == "" {
		return 0, tx.refuse(errorf(ErrInvalidArgument, "the prefix of DeleteRange in table %q is empty: pass another or none; %s", table, remedy))
	} else if !r.hasPrefix && r.start == "" && !r.hasEnd {
		const format = "DeleteRange has no bound in table %q: pass Prefix, TuplePrefix, EndBefore or a StartAt that is not empty; %s"
		return 0, tx.refuse(errorf(ErrInvalidArgument, format, table, remedy))
	}
	if err := tx.enter(ctx); err != nil {
		return 0, err
	}
	defer tx.leave()
	tx.noteRangeWrite(table)
	call := tx.newCall(ctx)
	if err := tx.finishParts(&call, parts); err != nil {
		return 0, tx.fail(&call, err)
	}
	tx.writes.used = tx.writes.used || tx.pointer != 0
	return parts[0].count, nil
}

// A queryPart is one part of the action Query: what remains to be asked, and the results so far.
type queryPart struct {
	kind    byte
	err     error // of an argument
	deliver func(finished *queryPart)

	keys    []string  // of Values and Counters
	rest    scanRange // Values and Counters use only its table.
	cursor  string
	isPage  bool
	isAtEnd bool // the range has no further key

	values   [][]byte
	counters []int64
	entries  []Entry
	count    int
}

func keysPart(kind byte, table string, keys ...string) queryPart {
	return queryPart{kind: kind, rest: scanRange{table: table}, keys: slices.Clone(keys), err: checkKeys(table, keys...)}
}

func rangePart(kind byte, table string, options []ScanOption) queryPart {
	rest, err := newScanRange(table, options)
	return queryPart{kind: kind, rest: *rest, err: err}
}

func entriesPart(table string, options []ScanOption) queryPart {
	part := rangePart(partEntries, table, options)
	if part.rest.keysOnly {
		part.kind = partKeys
	}
	return part
}

func (p *queryPart) hasKeys() bool { return p.kind == partValues || p.kind == partCounters }

func (p *queryPart) isFinished() bool {
	if p.hasKeys() {
		return len(p.keys) == 0
	}
	return p.isAtEnd || p.rest.limit == 0
}

// finishParts sends requests until all parts are finished.
func (r *TableReader) finishParts(call *call, parts []queryPart) error {
	open := make([]*queryPart, len(parts))
	for i := range parts {
		open[i] = &parts[i]
	}
	for requests := 0; ; requests++ {
		if open = slices.DeleteFunc(open, (*queryPart).isFinished); len(open) == 0 {
			break
		}
		mark := limitMarkFor(open)
		fields, keyCounts, hasAll := encodeParts(mark, open, min(pageBytes, r.capacity()))
		r.begin.once = r.begin.once && hasAll && requests == 0
		d, err := r.read(call, actionQuery, fields)
		if err != nil {
			return err
		}
		if mark != nil {
			d.countUpTo(0)
		}
		hasProgress := false
		for i := 0; i < len(keyCounts) && len(d.rest) > 0; i++ {
			hasProgress = open[i].readResult(&d, keyCounts[i]) || hasProgress
		}
		if !hasProgress {
			d.fail("it brings a query no further")
		}
		if d.end() != nil {
			return d.err
		}
	}
	if r.begin.once {
		r.pointer = 0
	}
	return nil
}

// limitMarkFor returns the limit mark if one of the parts has a limit, or else nil. Only a page has to know whether further keys follow.
func limitMarkFor(parts []*queryPart) []byte {
	parts = parts[:min(len(parts), queryPartsMax)]
	limited := slices.IndexFunc(parts, func(p *queryPart) bool { return !p.hasKeys() && p.rest.limit != noLimit })
	if limited < 0 || slices.ContainsFunc(parts, func(p *queryPart) bool { return p.isPage }) {
		return nil
	}
	return appendLimitMark(nil, parts[limited].rest.table)
}

// appendLimitMark appends the first part of a Query whose scans stop at their limits. The result of that part is a count of 0.
func appendLimitMark(b []byte, table string) []byte {
	return appendKeys(append(b, partValues), table, nil)
}

// encodeParts returns the fields of a Query with the limit mark, if any, and as many of the parts as fit. It also returns the number of
// keys that the Query has for each of those parts.
func encodeParts(mark []byte, parts []*queryPart, space int) (fields []byte, keyCounts []int, hasAll bool) {
	encoded, marks := mark, min(len(mark), 1)
	keysLeft := itemsMax
	hasAll = true
	for _, part := range parts {
		var keys []string
		next := append(encoded, part.kind)
		if part.hasKeys() {
			keys = firstKeys(part.keys[:min(len(part.keys), keysLeft)], space-len(next)-len(part.rest.table)-6)
			next = appendKeys(next, part.rest.table, keys)
		} else {
			next = part.rest.appendSelection(next, part.rest.limit, part.cursor)
		}
		if marks+len(keyCounts) == queryPartsMax || len(keyCounts) > 0 && (len(next)+2 > space || part.hasKeys() && len(keys) == 0) {
			hasAll = false
			break
		}
		encoded, keyCounts, keysLeft = next, append(keyCounts, len(keys)), keysLeft-len(keys)
		hasAll = hasAll && len(keys) == len(part.keys)
	}
	return append(appendVarint(nil, uint64(marks+len(keyCounts))), encoded...), keyCounts, hasAll
}

// readResult returns whether the result has brought the part any further.
func (p *queryPart) readResult(d *decoder, keysAsked int) bool {
	if p.hasKeys() {
		count := d.countUpTo(keysAsked)
		for range count {
			if p.kind == partValues {
				p.values = append(p.values, d.optionalBytes())
			} else {
				p.counters = append(p.counters, d.counter())
			}
		}
		p.keys = p.keys[count:]
		return count > 0
	}
	before := p.cursor
	p.cursor = d.text()
	count := d.countUpTo(p.rest.limit)
	for i := 0; i < count && d.err == nil && (p.kind == partEntries || p.kind == partKeys); i++ {
		entry := Entry{Key: d.text()}
		if p.kind == partEntries {
			entry.Value = d.bytes()
		}
		p.entries = append(p.entries, entry)
	}
	if p.rest.limit != noLimit {
		p.rest.limit -= count
	}
	p.count, p.isAtEnd = p.count+count, p.cursor == ""
	return p.isAtEnd || p.cursor != before
}

const noLimit = math.MaxInt
