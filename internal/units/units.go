// Package units decides whether the systemd units of a host have failed, and whose fault that is. It does so for every verb, and for nodes
// and circuits alike. The host only prints facts. The package does no I/O.
//
//	facts.go    what a host reports; facts.sh prints it
//	health.go   how one unit is
//	judge.go    whether its failure counts against a change
//	watch.go    how long to wait after a change, and what to ask next
//
// The rules and their words are those of "Failed units" in docs/reference/verdicts.md:
//
//	failed        A unit has failed, is in a crash loop, could not be reloaded, or runs again after a failure.
//	broken        One of our changes has made it fail. On a node, it counts for each later deploy, until it has succeeded or is removed.
//	old failure   It was failing before the change, and is not broken. It only warns.
//	job           systemd is still starting the unit, or is about to. A oneshot service is in that state until it ends.
//	settled       A service is ready, and has been idle for two seconds since then.
package units

import _ "embed" // the scripts

// Functions define the shell functions print_units and sample_until, whose output Parse reads. They follow remote.LineFunctions.
//
//go:embed facts.sh
var Functions string

// HostFunction defines print_host, which finds the units that matter on a whole host. It follows Functions.
//
//go:embed host.sh
var HostFunction string

// LogFunction defines unit_log, which prints the end of the journal of a unit, for people.
//
//go:embed log.sh
var LogFunction string
