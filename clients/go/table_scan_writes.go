package seriatim

// What a transaction's writes mean for its open scans. A write makes a page that has its key stale. A row that was written after the
// creation of a scan also fails that scan: a loop that moves each row to a later key would meet the row again, and a loop that got the
// old value instead would overwrite its own update.

import "slices"

// writtenKeys numbers the writes to one table since its first scan, from 1.
type writtenKeys struct {
	count   int
	lastPut map[string]int // for each key, its latest put, add or set
	lastJob int            // the latest job, whose key only the server knows
}

// watchWrites returns the writes to a table, and their number so far.
func (r *TableReader) watchWrites(table string) (*writtenKeys, int) {
	r.stepping.Lock()
	defer r.stepping.Unlock()
	if r.written == nil {
		r.written = map[string]*writtenKeys{}
	}
	if r.written[table] == nil {
		r.written[table] = new(writtenKeys)
	}
	return r.written[table], r.written[table].count
}

func (tx *TableTx) noteWrite(table, key string, isDelete bool) {
	tx.stepping.Lock()
	defer tx.stepping.Unlock()
	tx.scans = slices.DeleteFunc(tx.scans, func(scan *scanRange) bool { return scan.noteWrite(table, key) })
	if written := tx.written[table]; written != nil && !isDelete {
		if written.lastPut == nil {
			written.lastPut = map[string]int{}
		}
		written.count++
		written.lastPut[key] = written.count
	}
}

// noteRangeWrite tells the open scans of a write to a table whose keys the client does not know.
func (tx *TableTx) noteRangeWrite(table string) {
	tx.stepping.Lock()
	defer tx.stepping.Unlock()
	tx.scans = slices.DeleteFunc(tx.scans, func(scan *scanRange) bool { return scan.noteRangeWrite(table) })
}

// noteNewJob fails the next step of each scan of the queue, because the job may lie anywhere in it.
func (tx *TableTx) noteNewJob(queue string) {
	tx.stepping.Lock()
	defer tx.stepping.Unlock()
	if written := tx.written[queue]; written != nil {
		written.count++
		written.lastJob = written.count
	}
}

// meetsOwnWrite fails the scan and its transaction.
func (s *Scan) meetsOwnWrite(what string) {
	const format = "a scan of table %q has met %s that its transaction has written since the scan began: " +
		"read the scan's entries into a list before the loop writes, as with Query.Scan"
	s.err = errorf(ErrInvalidArgument, format, s.rest.table, what)
	s.reader.setFailure(s.err)
}
