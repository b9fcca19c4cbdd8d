package server

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"
)

// LoadTLS reads a certificate chain and its key from PEM files for Config.TLS. If a file changes,
// new connections get the new certificate. If the new files cannot be used, for example because
// only one of them has been replaced, the old certificate stays in use and log gets a warning.
// log may be nil.
func LoadTLS(certFile, keyFile string, log *slog.Logger) (*tls.Config, error) {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	p := &pair{certFile: certFile, keyFile: keyFile, log: log}
	var err error
	if p.seen, err = p.stat(); err == nil {
		err = p.read()
	}
	if err != nil {
		return nil, fmt.Errorf("reading TLS certificate: %w", err)
	}
	return &tls.Config{GetCertificate: p.get, MinVersion: tls.VersionTLS12}, nil
}

// pair is a certificate and its key.
type pair struct {
	certFile, keyFile string
	log               *slog.Logger

	mu   sync.Mutex
	cert *tls.Certificate
	// seen is the state of the files when they were read.
	seen [2]fileMark
}

// fileMark changes when a file is written or replaced.
type fileMark struct {
	modified time.Time
	size     int64
}

func (p *pair) stat() (marks [2]fileMark, err error) {
	for i, path := range []string{p.certFile, p.keyFile} {
		fi, serr := os.Stat(path)
		if serr != nil {
			err = errors.Join(err, serr)
			continue
		}
		marks[i] = fileMark{fi.ModTime(), fi.Size()}
	}
	return marks, err
}

func (p *pair) read() error {
	cert, err := tls.LoadX509KeyPair(p.certFile, p.keyFile)
	if err != nil {
		return err
	}
	p.cert = &cert
	return nil
}

// get returns the current certificate for a handshake.
func (p *pair) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, err := p.stat()
	if now == p.seen {
		return p.cert, nil
	}
	p.seen = now // log a broken pair once, and not for each connection
	if err == nil {
		err = p.read()
	}
	if err != nil {
		p.log.Warn("the new TLS certificate cannot be read; keeping the old one", "error", err)
	} else {
		p.log.Info("new TLS certificate loaded", "cert", p.certFile)
	}
	return p.cert, nil
}
