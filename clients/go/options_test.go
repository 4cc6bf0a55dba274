package seriatim

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestBadArgumentsSendNothing(t *testing.T) {
	f, client := fakeAndClient(t)
	observer := WithAttemptObserver(func(context.Context, Attempt) {})
	for _, option := range []Option{nil, WithTimeout(0), WithReplyTimeout(-1), WithSilenceTimeout(0), WithLabel("\xff"), observer} {
		is(t, errOf(Connect(ctx, f.address, option)), ErrInvalidArgument)
	}
	for _, option := range []TxOption{nil, Lifetime(-1), Retries(-1), Retries(1), Label("\xff")} {
		is(t, errOf(client.Begin(ctx, option)), ErrInvalidArgument)
	}
	tx := f.begin(client)
	for _, err := range []error{
		client.Run(ctx, nil), tx.Enlist(nil), tx.OnRollback(nil), errOf(client.NewChain(Long())), errOf(client.Timestamps(ctx, -1)),
		errOf(client.RegisterStore(ctx, "")), client.StoreCleaned(ctx, strings.Repeat("a", 65), 1),
		errOf(client.LeaseBatches(ctx, []string{"a"}, 1, 0)), errOf(tx.Record(ctx, map[string][]byte{"": nil})),
	} {
		is(t, err, ErrInvalidArgument)
	}
	is(t, errOf(tx.Record(ctx, nil)), ErrCommitRefused)
	is(t, errOf(tx.Record(ctx, map[string][]byte{"a": make([]byte, bodyBytesMax)})), ErrCommitRefused)
	check(t, tx.Write("it is still open"))
	f.quiet(client)
}

func TestALabelIsCutBetweenCharacters(t *testing.T) {
	equal(t, must(checkLabel("a"+strings.Repeat("ä", 40))), "a"+strings.Repeat("ä", 31))
}

func TestTokensAreTrimmedAndNeverShown(t *testing.T) {
	_, client := fakeAndClient(t, WithToken("\ufeff secret\r\n"))
	equal(t, client.settings.token(), "secret")
	shown := fmt.Sprintf("%v %+v %#v", client, client, client.settings)
	for _, bad := range []string{"secret\nsecret", "secret\x00", strings.Repeat("secret", 3000)} {
		err := errOf(newSettings([]Option{WithToken(bad)}))
		is(t, err, ErrInvalidArgument)
		shown += err.Error()
	}
	equal(t, strings.Contains(shown, "secret"), false)
}

// The address 0.0.0.0 is no loopback address, and still leads to this machine.
func TestATokenLeavesLoopbackOnlyOnATrustedNetwork(t *testing.T) {
	f := newFake(t)
	address := strings.Replace(f.address, "127.0.0.1", "0.0.0.0", 1)
	_, err := Connect(ctx, address, WithToken("secret"))
	is(t, err, ErrUntrusted)
	mentions(t, err, "TLS", "WithTrustNetwork")
	equal(t, f.accepted.Load(), 0)
	connect(t, address, WithToken("secret"), WithTrustNetwork())
	connect(t, address)
	for socket, want := range map[string]bool{"127.8.0.1:1": true, "[::1]:1": true, "[::ffff:127.0.0.1]:1": true, "[::]:1": false} {
		equal(t, isLoopback(socket), want)
	}
}

func TestCAFiles(t *testing.T) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	check(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der := must(x509.CreateCertificate(rand.Reader, template, template, public, private))
	text := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	want := x509.NewCertPool()
	want.AddCert(must(x509.ParseCertificate(der)))
	path := filepath.Join(t.TempDir(), "ca")
	is(t, errOf(loadCAFile(path)), ErrInvalidArgument, os.ErrNotExist)
	load := func(content string) (*x509.CertPool, error) {
		check(t, os.WriteFile(path, []byte(content), 0o600))
		return loadCAFile(path)
	}
	utf16 := "\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00"
	for _, good := range []string{string(der), text, "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n")} {
		equal(t, must(load(good)).Equal(want), true)
	}
	equal(t, must(newSettings([]Option{WithCAFile(path), WithTLS(nil)})).tls.RootCAs.Equal(want), true)
	key := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}))
	for _, bad := range []string{"", "text", text + text[:100], key, utf16} {
		is(t, errOf(load(bad)), ErrInvalidArgument)
	}
	equal(t, strings.HasSuffix(errOf(load(utf16)).Error(), "is UTF-16: save it as UTF-8"), true)
	equal(t, strings.Contains(errOf(loadCAFile(key)).Error(), "KEY"), false)
}
