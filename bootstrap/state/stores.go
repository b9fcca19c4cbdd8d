package state

import (
	"context"
	"errors"
	"os"
	"strings"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/postgres"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/backend/s3"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// storeClient is the client of a store: an S3 bucket or a PostgreSQL database.
type storeClient interface {
	relay.Upstream
	Close() error
}

func openStore(ctx context.Context, address string, allowPlainHTTP bool) (storeClient, error) {
	if strings.HasPrefix(address, "s3:") {
		if allowPlainHTTP {
			address = s3.AllowPlainHTTP(address)
		}
		return s3.Open(ctx, address, os.Getenv)
	}
	return postgres.Open(ctx, address, os.Getenv)
}

// tryStore asks a store for the state.
func tryStore(ctx context.Context, address string, allowPlainHTTP bool) (*server, error) {
	c, err := openStore(ctx, address, allowPlainHTTP)
	if err == nil {
		b := &server{client: c, served: Served{Address: address}, close: c.Close}
		if b.body, err = c.Get(ctx); err == nil || errors.Is(err, api.ErrNotFound) {
			return b, nil
		}
		err = errors.Join(err, c.Close())
	}
	if ctx.Err() != nil {
		return nil, interrupted("asking the backend for the state")
	}
	return nil, err
}

// storeHint returns what to do about an error of a store that has answered. The clients of the stores add the hints
// about credentials, permissions and TLS.
func storeHint(err error) tfhosts.Hint {
	switch {
	case errors.Is(err, api.ErrUnauthorized), errors.Is(err, api.ErrForbidden): // the error has the details
		return nil
	case errors.Is(err, api.ErrGone):
		return tfhosts.Advise("restore the state", tfhosts.Cmd("state restore"))
	case api.ExitCode(err) == tfhosts.ExitFailed:
		return tfhosts.Say(`check "state" in the setup file`)
	}
	return nil
}

// needsNewState reports whether a verb that d allows would work on a store without a state. A store does not report
// whether it ever had one, so on a fresh machine a typo and a deletion look like a new project.
func (c Config) needsNewState(sit situation, d decision) bool {
	return tfhosts.IsStore(c.Setup.Backend.Address) && sit.reachable && sit.backend == nil && d.lost == "" && d.place == OnBackend
}

// noState refuses every verb, because a plan would show that everything has to be created.
func (c Config) noState() decision {
	return decision{
		elsewhere: true, lost: "there is no state at " + c.Setup.Backend.Address,
		hint: tfhosts.Say(`check "state" in the setup file`).Advise("if this is a new project, apply with", tfhosts.Flag("--allow", "new-state")).
			Advise("if the state is somewhere else", tfhosts.Cmd("state migrate", "--from", "ADDRESS")).
			Advise("if it was deleted, run this on the machine that deployed last", tfhosts.Cmd("state restore")),
	}
}

// checkNewState returns d, or a refusal if the verb would start a new state that nobody has asked for.
func (c Config) checkNewState(sit situation, d decision) (decision, error) {
	if c.NewState && sit.backend != nil && tfhosts.IsStore(c.Setup.Backend.Address) {
		c.Events.Warn("state", "the state exists, so remove --allow new-state: it would hide a mistyped address or a deleted state")
	}
	if !c.needsNewState(sit, d) || c.NewState || c.AllowLost || c.Verb.Name == push || c.Verb.Name == migrate || c.Verb.Name == forceUnlock {
		return d, nil
	}
	if c.Ask != nil && (c.Verb.Name == "apply" || c.Verb.Name == "plan") {
		if yes, err := c.Ask("There is no state at " + c.Setup.Backend.Address + ". Is this a new project?"); yes || err != nil {
			return d, err
		}
	}
	return c.noState(), nil
}
