package seriatim

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"io"
	"os"
	"strings"
)

const caFileBytesMax = 4 << 20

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
	// Without its zero bytes, PEM in UTF-16 reads as ASCII. encoding/pem would skip a damaged block silently.
	text := string(bytes.ReplaceAll(data, []byte{0}, nil))
	if blocks := strings.Split(text, "-----BEGIN CERTIFICATE-----")[1:]; len(blocks) > 0 {
		data = nil
		for _, block := range blocks {
			body, _, whole := strings.Cut(block, "-----END CERTIFICATE-----")
			der, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(body), ""))
			if !whole || err != nil {
				return nil, errorf(ErrInvalidArgument, "the CA file %s contains a truncated or damaged certificate", path)
			}
			data = append(data, der...)
		}
	} else if strings.Contains(text, "PRIVATE KEY-----") {
		return nil, errorf(ErrInvalidArgument, "the CA file %s contains a private key and no certificate", path)
	}
	certificates, err := x509.ParseCertificates(data)
	if err != nil || len(certificates) == 0 {
		return nil, errorf(ErrInvalidArgument, "the CA file %s contains no valid certificate in PEM or DER format", path)
	}
	pool := x509.NewCertPool()
	for _, certificate := range certificates {
		pool.AddCert(certificate)
	}
	return pool, nil
}

func readAtMost(path string, limit int64) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, limit))
}
