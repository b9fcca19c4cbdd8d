package host

import (
	"strconv"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
)

// Limits are the time limits of the steps.
type Limits struct {
	Connect, Copy, Activate, Command, Build, Guard, BootGuard, Reboot, FirstContact, Install time.Duration
	// Watch has limits.units and limits.steady.
	Watch units.Limits
}

// limitsOf returns the limits of the setup, with defaults for those that it does not set.
func limitsOf(l tfhosts.Limits) Limits {
	limit := func(set, def int) time.Duration {
		if set <= 0 {
			set = def
		}
		return time.Duration(set) * time.Second
	}
	watch := units.DefaultLimits()
	watch.Units = limit(l.Units, int(watch.Units.Seconds()))
	watch.Steady = limit(l.Steady, int(watch.Steady.Seconds()))
	watch.Restarting = watch.Steady
	watch.EndsWhenSettled = l.Steady <= 0 // a user who sets that limit gets all of it
	return Limits{
		Connect:      limit(l.Connect, 30),
		Copy:         limit(l.Copy, 3600),
		Activate:     limit(l.Activate, 900),
		Command:      limit(l.Command, 60),
		Build:        limit(l.Build, 7200),
		Guard:        limit(l.Guard, int(remote.DefaultDeadline.Seconds())),
		BootGuard:    limit(l.BootGuard, 300),
		Reboot:       limit(l.Reboot, 600),
		FirstContact: limit(l.FirstContact, 600),
		Install:      limit(l.Install, 3600),
		Watch:        watch,
	}
}

// Seconds formats a limit for a script.
func Seconds(d time.Duration) string { return strconv.Itoa(int(d.Seconds())) }
