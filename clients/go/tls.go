package seriatim

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"os"
	"strings"
)

const (
	caFileBytesMax   = 4 << 20
	beginCertificate = "-----BEGIN CERTIFICATE-----"
)

// WithTLS uses TLS with a copy of this configuration, or with the system's certificates if it is nil. Unless it has a ServerName,
// the certificate must name the host of the address. Unix sockets never use TLS.
func WithTLS(config *tls.Config) Option {
	return func(s *settings) error {
		if s.tls = config.Clone(); s.tls == nil {
			s.tls = &tls.Config{MinVersion: tls.VersionTLS12}
		}
		return nil
	}
}

// WithCAFile uses TLS, and trusts only the certificates in this file, in PEM or DER. They replace the RootCAs of [WithTLS].
// The file has at most 4 MiB.
func WithCAFile(path string) Option {
	return func(s *settings) (err error) {
		if s.tls == nil {
			s.tls = &tls.Config{MinVersion: tls.VersionTLS12}
		}
		s.roots, err = loadCAFile(path)
		return err
	}
}

// loadCAFile never shows the file's content in an error, since it could be a private key.
func loadCAFile(path string) (*x509.CertPool, error) {
	if strings.Contains(path, "-----") || !isPrintable(path) {
		return nil, errorf(ErrInvalidArgument, "pass the path of the CA file, not its content")
	}
	data, err := readAtMost(path, caFileBytesMax+1)
	if err != nil {
		return nil, errorf(ErrInvalidArgument, "cannot read the CA file: %v", err).causedBy(err)
	}
	if len(data) > caFileBytesMax {
		return nil, errorf(ErrInvalidArgument, "the CA file %s is larger than 4 MiB: check the path", path)
	}
	certificates, err := x509.ParseCertificates(derOf(data))
	// encoding/pem skips a damaged block silently.
	if err != nil || len(certificates) < max(1, bytes.Count(data, []byte(beginCertificate))) {
		return nil, errorf(ErrInvalidArgument, "the CA file %s %s", path, whyUnusable(string(data)))
	}
	pool := x509.NewCertPool()
	for _, certificate := range certificates {
		pool.AddCert(certificate)
	}
	return pool, nil
}

// derOf joins the certificates of PEM text. It returns any other data as it is.
func derOf(data []byte) (der []byte) {
	if !bytes.Contains(data, []byte(beginCertificate)) {
		return data
	}
	text := bytes.ReplaceAll(data, []byte("\ufeff"), nil)
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			der = append(der, block.Bytes...)
		}
	}
	return der
}

func whyUnusable(content string) string {
	switch {
	case strings.HasPrefix(content, "\xff\xfe") || strings.HasPrefix(content, "\xfe\xff"):
		return "is UTF-16: save it as UTF-8"
	case strings.Contains(content, beginCertificate):
		return "contains a certificate that is truncated or has lost its line breaks: copy the file again"
	case strings.Contains(content, "PRIVATE KEY-----"):
		return "contains a private key and no certificate"
	}
	return "contains no valid certificate in PEM or DER format"
}

func readAtMost(path string, limit int64) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, limit))
}
