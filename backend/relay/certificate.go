package relay

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"time"
)

// certificate returns the TLS certificate of the relay with this password, and its PEM form for OpenTofu. If
// tf-hosts is killed, OpenTofu lives on, and every user of the machine can listen on the port of the relay. Without
// TLS, that user would get the password and the state.
//
// The key is derived from the password, so that the next relay for the same OpenTofu has the same certificate.
func certificate(password string) (tls.Certificate, string, error) {
	seed := sha256.Sum256([]byte("relay certificate\x00" + password))
	key := ed25519.NewKeyFromSeed(seed[:])
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "tf-hosts relay"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // the clock may be wrong
		BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature, // not an authority, because providers may trust it too
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key) // Ed25519 needs no random numbers
	if err != nil {
		return tls.Certificate{}, "", err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, string(text), nil
}
