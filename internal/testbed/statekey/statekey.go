// Package statekey gives tests a cheap key for OpenTofu's state encryption.
//
// The key provider pbkdf2 is slow by design, and OpenTofu calls it several times in each command. Only the tests about passphrases use it.
package statekey

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
)

// Provider returns the block that declares key_provider.external.NAME. Its key is the hash of the passphrase.
func Provider(name, passphrase string) string {
	key := sha256.Sum256([]byte(passphrase))
	answer := fmt.Sprintf(`{"magic": "OpenTofu-External-Key-Provider", "version": 1}
{"keys": {"encryption_key": %[1]q, "decryption_key": %[1]q}, "meta": {"external_data": {}}}`, base64.StdEncoding.EncodeToString(key[:]))
	return fmt.Sprintf(`key_provider "external" %q { command = ["/bin/sh", "-c", "echo \"$0\"", %q] }`, name, answer)
}
