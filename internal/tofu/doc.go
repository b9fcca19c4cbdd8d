// Package tofu finds OpenTofu, runs its commands through terraform-exec, and reads plans. No other
// package runs OpenTofu.
//
// On its own, terraform-exec ends OpenTofu when tf-hosts dies, which can lose the state. So it
// starts OpenTofu through a launcher: see Launch.
package tofu
