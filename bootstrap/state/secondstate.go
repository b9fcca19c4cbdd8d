package state

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// mayExist returns why a state may exist although nothing answers at the address of the backend: a
// node that may serve the state cannot be asked, or it serves one, and only the address is wrong (a name
// that does not resolve, a proxy that is down). A bootstrap would then start a second state.
//
// If the setup does not name the node (BOOTSTRAP_SELF_BACKEND=1 alone, FR-008), it is the one in the
// address. If no node has that address, mayExist asks all of them.
func (f *finder) mayExist(ctx context.Context) error {
	if f.forward == nil || f.awaitsMachine() {
		return nil
	}
	if self := f.setup.Self; self != nil {
		address, err := derivedAddress(self, f.setup.Nodes[self.Node].Host)
		if err != nil {
			return err
		}
		return f.servesState(ctx, place{Served: Served{address, self.Node}})
	}
	u, err := url.Parse(f.setup.Backend.Address)
	if err != nil {
		return errors.New("the address of the backend is not a valid URL")
	}
	names := slices.DeleteFunc(tfhosts.SortedNames(f.setup.Nodes), func(name string) bool { return !f.setup.InGraph(name) || f.setup.Nodes[name].AwaitsMachine })
	for _, name := range names {
		if f.setup.Nodes[name].Host == u.Hostname() {
			return f.servesState(ctx, place{Served: Served{f.setup.Backend.Address, name}})
		}
	}
	errs := make([]error, len(names))
	tfhosts.Each(len(names), askedAtOnce, func(i int) {
		errs[i] = f.servesState(ctx, place{Served{onHost(*u, f.setup.Nodes[names[i]].Host), names[i]}, true})
	})
	return errors.Join(errs...)
}

// askedAtOnce limits the number of new connections: the sshd of a shared bastion refuses more than
// MaxStartups (10) that have not logged in yet.
const askedAtOnce = 10

// onHost returns an address with another host.
func onHost(u url.URL, host string) string {
	u.Host = strings.TrimSuffix(net.JoinHostPort(host, u.Port()), ":") // there may be no port
	return u.String()
}

// servesState returns an error if a node serves a state at an address, as seen from the node, or if the
// node cannot be asked.
func (f *finder) servesState(ctx context.Context, p place) error {
	b, err := f.try(ctx, p)
	var noForward *forwardError
	switch {
	case errors.As(err, &noForward):
		return fmt.Errorf("cannot check whether node %q already has a state: %w", p.Through, noForward)
	case errors.Is(err, api.ErrUnreachable):
		return nil
	case err != nil:
		return fmt.Errorf("node %q runs a server that may already have a state: %w", p.Through, err)
	}
	exists := b.gone || b.body != nil
	if err := b.Close(); err != nil {
		return err
	}
	if exists {
		return fmt.Errorf("node %q already serves a state at %s", p.Through, p.Address)
	}
	return nil
}
