package seriatim

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

const (
	tableRetries  = 31
	nameBytesMax  = 64
	tokenBytesMax = 15 << 10 // A hello takes at most 16 KiB.
)

// An Option configures a [Client] or a [DB].
type Option func(*settings) error

type settings struct {
	label          string
	timeout        time.Duration
	patient        bool // Connect waits for a server that does not listen yet
	replyTimeout   time.Duration
	silenceTimeout time.Duration
	sequencer      *SequencerID
	token          func() string // a function, so that no formatter can print it
	tls            *tls.Config
	roots          *x509.CertPool
	trustsNetwork  bool
	logger         *slog.Logger
	observeAttempt func(context.Context, Attempt)
	lookUp         func(ctx context.Context, host string) ([]net.IPAddr, error)
}

func newSettings(options []Option) (settings, error) {
	s := settings{timeout: 10 * time.Second, replyTimeout: 5 * time.Second, silenceTimeout: time.Second}
	s.token = func() string { return "" }
	s.lookUp = lookUp
	for _, option := range options {
		if option == nil {
			return s, errorf(ErrInvalidArgument, "an option is nil")
		}
		if err := option(&s); err != nil {
			return s, err
		}
	}
	if s.roots != nil {
		s.tls.RootCAs = s.roots
	}
	return s, nil
}

func (s *settings) log() *slog.Logger {
	if s.logger == nil {
		return slog.Default()
	}
	return s.logger
}

// lookUp uses a copy of the default resolver, which itself would make the lookup wait for another client's of the same name.
func lookUp(ctx context.Context, host string) ([]net.IPAddr, error) {
	var own net.Resolver
	if shared := net.DefaultResolver; shared != nil {
		own.PreferGo, own.StrictErrors, own.Dial = shared.PreferGo, shared.StrictErrors, shared.Dial
	}
	return own.LookupIPAddr(ctx, host)
}

// WithLabel names the client in conflicts and in the server's lists. The server keeps 64 bytes.
func WithLabel(label string) Option {
	return func(s *settings) (err error) {
		s.label, err = checkLabel(label)
		return err
	}
}

// WithTimeout sets how long a call waits if its context has no deadline. The default is 10 s.
func WithTimeout(d time.Duration) Option {
	return func(s *settings) error {
		s.timeout, s.patient = d, true
		return checkPositive("the timeout", d)
	}
}

// WithReplyTimeout sets how long a connection may leave a request unanswered before it is replaced. The default is 5 s. At a
// table server, only a ping has this limit.
func WithReplyTimeout(d time.Duration) Option {
	return func(s *settings) error {
		s.replyTimeout = d
		return checkPositive("the reply timeout", d)
	}
}

// WithSilenceTimeout sets after how long the client pings a silent member of a cluster that owes it a reply, or any silent
// sequencer while transactions are open. After as long again it moves to the next member, if there is one. The default is 1 s. A
// lower value also shortens the first attempts to connect. If this and the reply timeout exceed 6 s together, a restart of the
// sequencer or a failover leaves the open transactions to their lifetimes, also if this client has crashed.
func WithSilenceTimeout(d time.Duration) Option {
	return func(s *settings) error {
		s.silenceTimeout = d
		return checkPositive("the silence timeout", d)
	}
}

// WithSequencerID refuses any other sequencer with [ErrWrongStore]. By default, the client stays with the first that it reaches.
func WithSequencerID(id SequencerID) Option {
	return func(s *settings) error {
		s.sequencer = &id
		return nil
	}
}

// WithToken authenticates the client. Surrounding white space and a byte-order mark are removed. No error shows the token.
// Without TLS, the client sends it only to a loopback address or a Unix socket, and refuses any other address with [ErrUntrusted].
func WithToken(token string) Option {
	token = strings.TrimSpace(strings.TrimPrefix(token, "\ufeff"))
	return func(s *settings) error {
		switch {
		case strings.Contains(token, "\x00"):
			return errorf(ErrInvalidArgument, "the token contains NUL bytes: if its file is UTF-16, convert it to UTF-8")
		case !isPrintable(token):
			return errorf(ErrInvalidArgument, "the token contains a line break or another unprintable character: pass the token alone")
		case len(token) > tokenBytesMax:
			return errorf(ErrInvalidArgument, "the token is longer than %d bytes: pass the token alone", tokenBytesMax)
		}
		s.token = func() string { return token }
		return nil
	}
}

// WithTrustNetwork lets the client send its token without TLS to any address. Whoever can read the network can then use the token.
func WithTrustNetwork() Option {
	return func(s *settings) error {
		s.trustsNetwork = true
		return nil
	}
}

// WithLogger sets where the client reports what it cannot return: a failed rollback in [Client.Run], a panic of an
// observer, and the failures that [DB.Work] outlasts. The default is [slog.Default].
func WithLogger(logger *slog.Logger) Option {
	return func(s *settings) error {
		s.logger = logger
		return nil
	}
}

// A TxOption configures a transaction.
type TxOption func(*txOptions) error

type txOptions struct {
	beginOptions
	retries    int
	hasRetries bool

	// Only for tables.
	serializable, snapshotIsolation bool // as asked for
	claim                           claim
	independent                     bool
	wantsPosition                   bool
	isLoneRead                      bool // see runState
}

// beginOptions is comparable: equal begins can share a request.
type beginOptions struct {
	long, deferred, detached        bool
	hasLifetime, hasLabel, hasQueue bool
	lifetime                        time.Duration
	label                           string
	queue                           uint64
	priority                        *priority // of a queued attempt of Run
}

func newTxOptions(options []TxOption) (txOptions, error) {
	o, err := applyTxOptions(txOptions{retries: 10}, options)
	if o.serializable || o.snapshotIsolation {
		err = errorf(ErrInvalidArgument, "Serializable and SnapshotIsolation are for tables: with stores of your own, declare reads with Tx.Read")
	} else if o.claim != (claim{}) || o.independent {
		err = errorf(ErrInvalidArgument, "IdempotencyKey, Fingerprint and Independent are for tables: leave them out")
	}
	return o, err
}

func newTableOptions(options []TxOption) (txOptions, error) {
	o, err := applyTxOptions(txOptions{retries: tableRetries}, options)
	switch {
	case err != nil:
	case o.serializable && o.snapshotIsolation:
		err = errorf(ErrInvalidArgument, "Serializable and SnapshotIsolation exclude each other: pass one of them")
	case o.claim.kind == requestFingerprinted && o.claim.key == "":
		err = errorf(ErrInvalidArgument, "Fingerprint has no effect without an idempotency key: pass IdempotencyKey too")
	case o.long || o.deferred || o.detached || o.hasQueue:
		err = errorf(ErrInvalidArgument, "Long, Deferred, Detached and Queue do not apply to tables")
	case o.hasLifetime && (o.lifetime == 0 || o.lifetime > longLifetime):
		err = errorf(ErrInvalidArgument, "the lifetime must be more than 0, and at most 24 h")
	}
	return o, err
}

// newOptionsWithoutKey is for a method of tables that has no use for an idempotency key.
func newOptionsWithoutKey(method string, options []TxOption) (txOptions, error) {
	o, err := newTableOptions(options)
	if o.claim != (claim{}) {
		err = errorf(ErrInvalidArgument, "IdempotencyKey and Fingerprint do not apply to %s: leave them out", method)
	}
	return o, err
}

func applyTxOptions(defaults txOptions, options []TxOption) (txOptions, error) {
	if len(options) == 0 {
		return defaults, nil // without an allocation
	}
	o := defaults
	for _, option := range options {
		if option == nil {
			return o, errorf(ErrInvalidArgument, "an option is nil")
		}
		if err := option(&o); err != nil {
			return o, err
		}
	}
	return o, nil
}

// Label names the transaction in conflicts, instead of the client's label. The server keeps 64 bytes.
func Label(label string) TxOption {
	return func(o *txOptions) (err error) {
		o.hasLabel = true
		o.label, err = checkLabel(label)
		return err
	}
}

// Lifetime sets the transaction's timeout, after which the server ends it. The default is 30 s, or 24 h if it is [Long]. Only a
// long transaction may have 0, which means no limit.
func Lifetime(d time.Duration) TxOption {
	return func(o *txOptions) error {
		if d < 0 {
			return errorf(ErrInvalidArgument, "the lifetime is negative")
		}
		o.hasLifetime, o.lifetime = true, d
		return nil
	}
}

// Serializable makes the commit of a [DB.Run] fail also if another transaction has changed what it has read or scanned.
// That is the default.
func Serializable() TxOption {
	return func(o *txOptions) error {
		o.serializable = true
		return nil
	}
}

// SnapshotIsolation checks only the keys that a [DB.Run] has written. That saves conflicts, but allows write skew: two transactions may
// each decide on what they have read, and both commit although each has changed what the other has read.
func SnapshotIsolation() TxOption {
	return func(o *txOptions) error {
		o.snapshotIsolation = true
		return nil
	}
}

// Independent declares that a call of a [DB] inside the function of a transaction is meant to read and commit by itself: it stays if
// the outer transaction fails, and runs again with each attempt of that. Any other call is refused there. For a call without options,
// use [DB.Independent].
func Independent() TxOption {
	return func(o *txOptions) error {
		o.independent = true
		return nil
	}
}

// Long is for bulk loads with too many keys to declare. The transaction takes no part in conflict detection.
func Long() TxOption {
	return func(o *txOptions) error {
		o.long = true
		return nil
	}
}

// Deferred promises that the transaction writes to no store before it commits, as with [Tx.Record].
func Deferred() TxOption {
	return func(o *txOptions) error {
		o.deferred = true
		return nil
	}
}

// Detached lets the transaction outlive its client.
func Detached() TxOption {
	return func(o *txOptions) error {
		o.detached = true
		return nil
	}
}

// Queue begins the transaction once the one before it in the queue of this hot key has ended. It waits at most 5 s, and at most
// half of its lifetime, of the time to its deadline, and of the reply timeout. The commit is checked as always.
func Queue(key string) TxOption { return QueueID(ChangeID(key)) }

// QueueID is [Queue] for a change ID, such as that of a [ConflictError].
func QueueID(id uint64) TxOption {
	return func(o *txOptions) error {
		o.hasQueue, o.queue = true, id
		return nil
	}
}

// Retries sets how often a Run may run its function again. The default is 10, and 31 for [DB.Run]. Begin refuses it.
func Retries(n int) TxOption {
	return func(o *txOptions) error {
		if n < 0 {
			return errorf(ErrInvalidArgument, "the number of retries is negative")
		}
		o.retries, o.hasRetries = n, true
		return nil
	}
}

func checkPositive(what string, d time.Duration) error {
	if d <= 0 {
		return errorf(ErrInvalidArgument, "%s must be more than 0", what)
	}
	return nil
}

// checkLabel returns the part of a label that the server keeps.
func checkLabel(label string) (string, error) {
	if !utf8.ValidString(label) {
		return "", errorf(ErrInvalidArgument, "a label must be valid UTF-8")
	}
	return strings.ToValidUTF8(label[:min(len(label), nameBytesMax)], ""), nil
}

func checkStoreName(name string) error {
	if len(name) == 0 || len(name) > nameBytesMax || !utf8.ValidString(name) {
		return errorf(ErrInvalidArgument, "a store name must be 1 to %d bytes of UTF-8", nameBytesMax)
	}
	return nil
}

func isPrintable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) })
}
