// Package seriatimtest gives a test a table server of its own, with an empty database that is removed afterwards.
//
// It runs the program that the environment variable SERIATIM_BIN names, or else `seriatim` from the PATH.
package seriatimtest

import (
	"bufio"
	"bytes"
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"seriatim.example/seriatim"
)

// patience limits the wait for the server's start, and for its end.
const patience = time.Minute

// Open starts a server, and returns its database. Both are closed when the test ends.
func Open(t testing.TB, options ...seriatim.Option) *seriatim.DB {
	t.Helper()
	db, err := seriatim.OpenTables(context.Background(), Start(t), options...)
	if err != nil {
		t.Fatalf("seriatimtest: cannot open the temporary database: %v", err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}

// Start starts a server, and returns its address, for code that connects by itself. The server stops when the test ends. It also stops
// if the test's process is killed, because that closes the server's standard input.
func Start(t testing.TB) (address string) {
	t.Helper()
	binary := os.Getenv("SERIATIM_BIN")
	if binary == "" {
		binary = "seriatim"
	}
	var log bytes.Buffer
	server := exec.Command(binary, "tables", "serve", "--temporary")
	server.Stderr, server.WaitDelay = &log, time.Second
	input, err := server.StdinPipe()
	if err != nil {
		t.Fatalf("seriatimtest: %v", err)
	}
	output, err := server.StdoutPipe()
	if err != nil {
		t.Fatalf("seriatimtest: %v", err)
	}
	if err := server.Start(); err != nil {
		t.Fatalf("seriatimtest: %v: install the program `seriatim` as docs/start.md says, and put it on the PATH or set SERIATIM_BIN to its path", err)
	}
	killLater := func() *time.Timer { return time.AfterFunc(patience, func() { server.Process.Kill() }) }
	stop := func() error {
		defer killLater().Stop()
		input.Close()
		return server.Wait()
	}

	kill := killLater()
	line, err := bufio.NewReader(output).ReadString('\n')
	if kill.Stop(); err != nil {
		ending := stop()
		t.Fatalf("seriatimtest: `%v` gave no address (%v). It said:\n%s", server, ending, &log)
	}
	t.Cleanup(func() {
		if err := stop(); err != nil {
			t.Errorf("seriatimtest: the server has failed: %v\n%s", err, &log)
		}
	})
	return strings.TrimSpace(line)
}
