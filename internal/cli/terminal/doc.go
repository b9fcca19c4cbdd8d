// Package terminal shows a run on a terminal or in a log: events and OpenTofu's output as lines,
// running deploys as live lines or heartbeats, and results as tables.
package terminal
