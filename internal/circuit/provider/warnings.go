package provider

import (
	"fmt"
	"strings"
	"sync"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// warnings keeps the steps of a host from repeating a warning. The zero value is ready to use.
type warnings struct {
	said sync.Map // in this walk

	mu   sync.Mutex
	kept diagnostics
}

// isFirst returns true once in each walk for a subject.
func (w *warnings) isFirst(subject string) bool {
	_, said := w.said.LoadOrStore(subject, true)
	return !said
}

// keep keeps a warning for take, because a plugin cannot print.
func (w *warnings) keep(e tfhosts.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e.Kind == tfhosts.EventWarning {
		summary, detail, _ := strings.Cut(e.Message, "; ")
		w.kept.warn(summary, detail)
	}
}

func (w *warnings) take() (diags diagnostics) {
	w.mu.Lock()
	defer w.mu.Unlock()
	diags, w.kept = w.kept, nil
	return diags
}

// ofUnread warns once about a host that the refresh has not read, because it had no login.
func (w *warnings) ofUnread(l login) (diags diagnostics) {
	if _, unread := w.said.Load(l.address() + " unread"); unread && w.isFirst(l.address()) {
		diags.warn(fmt.Sprintf("host %s: the configuration has no login for it, so its steps keep their stored state", l.address()),
			"Drift on this host is not detected. If the host stays, and its login is only known later, add it to logins of the provider.")
	}
	return diags
}
