package seriatim

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const root = "../.."

var ctx = context.Background()

var cancelled = func() context.Context {
	ended, cancel := context.WithCancel(ctx)
	cancel()
	return ended
}()

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// must is for the steps that set a test up.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func errOf[T any](_ T, err error) error { return err }

func equal[T any](t testing.TB, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func is(t testing.TB, err error, targets ...error) {
	t.Helper()
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Fatalf("got the error %v, want %v", err, target)
		}
	}
}

func mentions(t testing.TB, err error, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Fatalf("the error %v does not mention %q", err, text)
		}
	}
}

// eventually polls for something that gives no signal.
func eventually(t testing.TB, what string, done func() bool) {
	t.Helper()
	for start := time.Now(); !done(); time.Sleep(time.Millisecond) {
		if time.Since(start) > 30*time.Second {
			t.Fatalf("still waiting for %s", what)
		}
	}
}

func inBackground(f func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f() }()
	return result
}

// realServer starts a server, and returns its address.
func realServer(t testing.TB) string {
	return startServer(t, "serve", "--data", filepath.Join(t.TempDir(), "data"), "--admin", "off", "--conflict-index-mb", "4")
}

func realTableServer(t testing.TB) string { return startServer(t, "tables", "serve", "--dev") }

func startServer(t testing.TB, arguments ...string) string {
	binary, dir := os.Getenv("SERIATIM_BIN"), t.TempDir()
	if binary == "" {
		binary = root + "/target/debug/seriatim"
	}
	portsFile := filepath.Join(dir, "ports.json")
	server := exec.Command(binary, append(arguments, "--listen", "127.0.0.1:0", "--ports-file", portsFile)...)
	server.Env = append(os.Environ(), "SERIATIM_TABLES_ADMIN=off")
	if err := server.Start(); err != nil {
		t.Fatalf("%v: run `cargo build`, or set SERIATIM_BIN", err)
	}
	t.Cleanup(func() {
		server.Process.Kill()
		server.Wait()
	})
	var ports struct{ Client string }
	eventually(t, "the server", func() bool {
		text, err := os.ReadFile(portsFile)
		return err == nil && json.Unmarshal(text, &ports) == nil
	})
	return ports.Client
}

func connect(t testing.TB, address string, options ...Option) *Client {
	t.Helper()
	client, err := Connect(ctx, address, options...)
	check(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// A fake is a server that answers hellos and pings, and leaves all other requests to the test.
type fake struct {
	t        *testing.T
	address  string
	requests chan asked
	deaf     sync.RWMutex // while it is locked, the server reads no further request
	pointer  uint64
	down     atomic.Bool // it closes each new connection
	tables   atomic.Bool // it is a table server
	accepted atomic.Int64
	hello    atomic.Pointer[[]byte] // the body of the latest
}

type asked struct {
	frame
	flags  byte
	socket net.Conn
}

func newFake(t *testing.T) *fake {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	f := &fake{t: t, address: listener.Addr().String(), requests: make(chan asked, 1024), pointer: 1000}
	go func() {
		for socket, err := listener.Accept(); err == nil; socket, err = listener.Accept() {
			go f.serve(socket)
		}
	}()
	return f
}

// With the default limits, a stall of the machine would add a connection and a request.
func fakeAndClient(t *testing.T, options ...Option) (*fake, *Client) {
	f := newFake(t)
	return f, connect(t, f.address, append([]Option{WithTimeout(time.Minute), WithReplyTimeout(time.Minute)}, options...)...)
}

func (f *fake) serve(socket net.Conn) {
	defer socket.Close()
	if f.accepted.Add(1); f.down.Load() {
		return
	}
	for header := make([]byte, headerBytes); errOf(io.ReadFull(socket, header)) == nil; {
		f.deaf.RLock()
		a := asked{frame{op: opcode(header[4]), id: le.Uint64(header[8:]), body: make([]byte, le.Uint32(header))}, header[5], socket}
		_, err := io.ReadFull(socket, a.body)
		f.deaf.RUnlock()
		switch {
		case err != nil:
			return
		case a.op == opHello:
			f.hello.Store(&a.body)
			a.reply(welcomeBody(uint64(bit(f.tables.Load(), featureTables)))...)
		case a.op == opPing:
			a.reply(a.body...)
		case a.op == opRegisterStore && string(a.body[1:]) == placeholderStore:
			a.reply(0, 1)
		default:
			f.requests <- a
		}
	}
}

func welcomeBody(features uint64) []byte {
	b := append([]byte{1, 0}, make([]byte, 32)...)
	for _, limit := range []uint32{bodyBytesMax, 1 << 20, 1024, 60_000, 5000} {
		b = le.AppendUint32(b, limit)
	}
	return appendU64(b, sequencerFeatures|features)
}

func (a asked) reply(body ...byte) { a.socket.Write(appendFrame(nil, a.op+opReply, 0, a.id, body)) }

func (a asked) refuse(code byte) {
	a.socket.Write(appendFrame(nil, opError, 0, a.id, []byte{code, 0, 0, 0, 0, 0}))
}

func (f *fake) next(op opcode) asked {
	f.t.Helper()
	select {
	case a := <-f.requests:
		equal(f.t, a.op, op)
		return a
	case <-time.After(30 * time.Second):
		f.t.Fatalf("no request with op %d", op)
		panic("unreachable")
	}
}

// quiet checks that the client has sent no further request.
func (f *fake) quiet(client *Client) {
	f.t.Helper()
	check(f.t, client.Ping(ctx))
	equal(f.t, len(f.requests), 0)
}

// begun returns the reply that begins count transactions, on an empty snapshot with this commit number.
func (f *fake) begun(count, csn uint64) []byte {
	b := appendVarint(appendU64([]byte{0}, f.pointer), count)
	f.pointer += count
	return append(appendVarint(append(appendU64(append(b, 2), 77), 0, 0, 0), csn<<1), 0)
}

func (f *fake) begin(client *Client) (tx *Tx) {
	f.t.Helper()
	result := inBackground(func() (err error) { tx, err = client.Begin(ctx); return err })
	f.next(opBegin).reply(f.begun(1, 0)...)
	check(f.t, <-result)
	return tx
}

// A journal is a participant that notes its calls, and then runs its hooks.
type journal struct {
	calls     []string
	flush     func() error
	committed func()
}

func (j *journal) Flush(context.Context, *Tx) error {
	if j.calls = append(j.calls, "flush"); j.flush == nil {
		return nil
	}
	return j.flush()
}

func (j *journal) Rollback(context.Context, *Tx) error {
	j.calls = append(j.calls, "rollback")
	return nil
}

func (j *journal) Committed(context.Context, *Tx) {
	if j.calls = append(j.calls, "committed"); j.committed != nil {
		j.committed()
	}
}
