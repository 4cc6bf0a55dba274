// Command adapter lets the conformance suite drive the Go client: see verify/conformance/ADAPTER.md.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"sync/atomic"

	"seriatim.example/seriatim"
)

type object = map[string]any

// A number is a 64-bit number, which JSON carries as a decimal string.
type number uint64

func (n number) MarshalText() ([]byte, error) { return strconv.AppendUint(nil, uint64(n), 10), nil }

func (n *number) UnmarshalText(text []byte) error {
	parsed, err := strconv.ParseUint(string(text), 10, 64)
	*n = number(parsed)
	return err
}

// An identifier is the number of a step, or in an operation the ID of a job.
type identifier struct {
	step int
	job  string
}

func (id identifier) MarshalJSON() ([]byte, error) { return json.Marshal(id.step) }

func (id *identifier) UnmarshalJSON(text []byte) error {
	if text[0] == '"' {
		return json.Unmarshal(text, &id.job)
	}
	return json.Unmarshal(text, &id.step)
}

// A step is one line of input: a step, or the answer to a call.
type step struct {
	ID, Step                                              identifier
	Count                                                 int
	Answer, Retries                                       *int
	Op, Client, Tx, Chain, Store                          string
	Label, Token, Queue, Fail                             *string
	Addresses, Participants, Stores, Writes, Reads, Marks []string
	Adds, Undo                                            []string
	CheckAdds                                             []string `json:"check_adds"`
	CAFile                                                *string  `json:"ca_file"`
	TimeoutMS                                             *float64 `json:"timeout_ms"`
	ReplyTimeoutMS                                        *float64 `json:"reply_timeout_ms"`
	LifetimeMS                                            *float64 `json:"lifetime_ms"`
	Async, Keep, Stoppable, Long, Deferred, Detached      bool
	TrustNetwork                                          bool `json:"trust_network"`
	CommitAndWrap                                         bool `json:"commit_and_wrap"`
	Pointer, Bound                                        number
	Versions                                              []number
	Parts                                                 json.RawMessage // an object in `record`, and a list in `read`
	tableFields
}

type adapter struct {
	named     sync.Map // clients, chains, transactions and snapshots
	asyncOnes sync.Map // the names whose steps are stopped without a signal
	stops     sync.Map // step ID to func() error
	answers   sync.Map // call number to chan *step
	calls     atomic.Int64

	mu     sync.Mutex
	output *json.Encoder
}

func main() {
	a := &adapter{output: json.NewEncoder(os.Stdout)}
	for input := json.NewDecoder(os.Stdin); ; {
		s := new(step)
		if err := input.Decode(s); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		if s.Answer != nil {
			a.answer(s)
		} else {
			go a.execute(s)
		}
	}
}

func (a *adapter) write(message object) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.output.Encode(message); err != nil {
		log.Fatal(err)
	}
}

func (a *adapter) execute(s *step) {
	ctx, release := a.contextOf(s)
	result, err := a.do(ctx, s)
	release()
	message := report(s.Op, result, err)
	message["id"] = s.ID
	a.write(message)
}

func report(op string, result object, err error) object {
	if err != nil {
		return object{"error": describe(err, op)}
	} else if result == nil {
		result = object{}
	}
	return object{"ok": result}
}

func (a *adapter) contextOf(s *step) (context.Context, func()) {
	ctx, cancel := context.WithCancel(context.Background())
	release := cancel
	if s.TimeoutMS != nil && s.Op != "connect" && s.Op != "open_tables" {
		ctx, release = context.WithTimeout(ctx, duration(*s.TimeoutMS))
	} else if s.DeadlineMS != nil {
		ctx, release = context.WithTimeout(ctx, duration(*s.DeadlineMS))
	}
	stopListening := func() {}
	if async := a.inheritAsync(s); s.Stoppable && async {
		a.stops.Store(s.ID, func() error { cancel(); return nil })
	} else if s.Stoppable {
		ctx, stopListening = signal.NotifyContext(ctx, os.Interrupt)
		a.stops.Store(s.ID, interruptSelf)
	}
	return ctx, func() { a.stops.Delete(s.ID); stopListening(); release(); cancel() }
}

// inheritAsync reports whether the step belongs to an async client, and notes that for the names that it introduces.
func (a *adapter) inheritAsync(s *step) bool {
	names, async := []string{s.Client, s.Chain, s.Tx}, s.Async
	for _, name := range names {
		_, found := a.asyncOnes.Load(name)
		async = async || found
	}
	for _, name := range names {
		if async && name != "" {
			a.asyncOnes.Store(name, true)
		}
	}
	return async
}

func interruptSelf() error {
	self, err := os.FindProcess(os.Getpid())
	if err != nil {
		return err
	}
	return self.Signal(os.Interrupt)
}

var errFailed = errors.New("the driver said to fail")

// call asks the driver about a transaction, and waits for its answer.
func (a *adapter) call(tx *seriatim.Tx, fields object) error {
	fields["pointer"] = number(tx.ID())
	return a.ask(fields).failure()
}

func (a *adapter) ask(fields object) *step {
	id, answer := int(a.calls.Add(1)), make(chan *step, 1)
	a.answers.Store(id, answer)
	fields["call"] = id
	a.write(fields)
	return <-answer
}

func (a *adapter) answer(s *step) {
	waiting, ok := a.answers.LoadAndDelete(*s.Answer)
	if !ok {
		log.Fatalf("no call has the number %d", *s.Answer)
	}
	waiting.(chan *step) <- s
}

func (s *step) failure() error {
	if s.Fail != nil {
		return fmt.Errorf("%w: %s", errFailed, *s.Fail)
	}
	return nil
}

// A store is a participant that leaves everything to the driver.
type store struct {
	adapter *adapter
	name    string
}

func (s store) call(tx *seriatim.Tx, method string) error {
	return s.adapter.call(tx, object{"method": method, "participant": s.name})
}

func (s store) Flush(_ context.Context, tx *seriatim.Tx) error    { return s.call(tx, "flush") }
func (s store) Rollback(_ context.Context, tx *seriatim.Tx) error { return s.call(tx, "rollback") }
func (s store) Committed(_ context.Context, tx *seriatim.Tx)      { _ = s.call(tx, "committed") }
