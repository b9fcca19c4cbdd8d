// Package tfhosts defines the types that all other packages of tf-hosts share: nodes
// and the setup, events, verdicts, verbs and exit codes.
//
// It imports only the standard library, and reads no files.
package tfhosts
