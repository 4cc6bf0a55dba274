package seriatim

import "sync"

// A workspace is the memory that a transaction needs only until its end, and then passes on to another. A program may keep a
// transaction for ever, so the transaction itself is never reused. It reaches its workspace only within a turn, and gets none after its end.
type workspace struct {
	writes  writeBuffer
	numbers []*PendingNumber // in the order of their writes
	body    []byte           // of the latest request; the writer has copied or dropped it by the time that its attempt returns
}

var workspaces = sync.Pool{New: func() any { return new(workspace) }}

func newWorkspace() *workspace { return workspaces.Get().(*workspace) }

func (w *workspace) release() {
	page, body := emptied(w.writes.last.encoded), emptied(w.body)
	*w = workspace{}
	w.writes.last.encoded, w.body = page, body
	workspaces.Put(w)
}

// emptied drops a large buffer, which small transactions would otherwise keep alive.
func emptied(buffer []byte) []byte {
	if cap(buffer) > bufferBytes {
		return nil
	}
	return buffer[:0]
}

// A writePage is the writes of one request.
type writePage struct {
	encoded []byte
	op      opcode // that the writes need, or 0 if any will do
}

// A writeBuffer holds the writes that have not been sent.
type writeBuffer struct {
	full  []writePage
	last  writePage
	count int  // of the writes in last
	bytes int  // of the arguments of all writes, sent or not
	used  bool // the transaction must end with a Commit
}

func (w *writeBuffer) turnPage() { w.full, w.last, w.count = append(w.full, w.last), writePage{}, 0 }

// takePages empties the buffer. The last page is valid until the next write, which reuses its memory.
func (w *writeBuffer) takePages() (full []writePage, last writePage) {
	full, last = w.full, w.last
	w.full, w.last, w.count = nil, writePage{encoded: last.encoded[:0]}, 0
	return full, last
}
