package fleettest

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// The systemd of a host needs about six inotify instances, and by default root can have 128. That
// is enough for twenty hosts, but not for several tests at once.
const (
	inotifyLimit     = "/proc/sys/fs/inotify/max_user_instances"
	inotifyInstances = 1024
)

// raiseInotify raises the limit of this machine if it is lower. It is not lowered again.
func raiseInotify() error {
	b, err := os.ReadFile(inotifyLimit)
	if err != nil {
		return fmt.Errorf("reading the limit of inotify instances: %w", err)
	}
	if n, err := strconv.Atoi(strings.TrimSpace(string(b))); err == nil && n >= inotifyInstances {
		return nil
	}
	if err := os.WriteFile(inotifyLimit, []byte(strconv.Itoa(inotifyInstances)), 0); err != nil {
		return fmt.Errorf("raising the limit of inotify instances: %w", err)
	}
	return nil
}
