package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"fediversity.eu/tf-hosts/backend/api"
)

// ErrProxy means that the proxy in HTTPS_PROXY or HTTP_PROXY has refused a request, which has not reached the server.
var ErrProxy = errors.New("the proxy refuses the connection")

// checkTunnel returns ErrProxy if a proxy refuses a CONNECT request for good.
func checkTunnel(_ context.Context, _ *url.URL, _ *http.Request, resp *http.Response) error {
	if resp.StatusCode == http.StatusOK || errors.Is(api.FromStatus(resp.StatusCode), api.ErrUnavailable) {
		return nil
	}
	return fmt.Errorf("%w (status %d)", ErrProxy, resp.StatusCode)
}

// dialError means that there was no connection, for example because the name was not found or the
// connection was refused.
type dialError struct{ err error }

func (e *dialError) Error() string { return e.err.Error() }

func (e *dialError) Unwrap() error { return e.err }

// Classify adds the error of package api to an error of the transport. It removes the *url.Error,
// which quotes the whole address with its query.
func Classify(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	var ue *url.Error
	for errors.As(err, &ue) {
		err = ue.Err
	}
	var dial *dialError
	switch {
	case errors.As(err, &dial):
		return fmt.Errorf("%w: %w", api.ErrUnreachable, dial.err)
	case errors.Is(err, ErrProxy):
		return err
	case isTLS(err):
		return fmt.Errorf("%w: %w", api.ErrTLS, err)
	}
	return fmt.Errorf("%w: the connection was lost: %w", api.ErrUnavailable, err)
}

func isTLS(err error) bool {
	return errors.As(err, new(*tls.CertificateVerificationError)) ||
		errors.As(err, new(tls.RecordHeaderError)) || errors.As(err, new(tls.AlertError)) ||
		errors.As(err, new(x509.UnknownAuthorityError)) || errors.As(err, new(x509.HostnameError)) ||
		errors.As(err, new(x509.CertificateInvalidError)) ||
		// net/http keeps only the text of these two.
		strings.Contains(err.Error(), "server gave HTTP response to HTTPS client") ||
		strings.Contains(err.Error(), "remote error: tls:")
}

// doubtKey is the key of a *bool in the context of a request. retry sets it if the server may have
// served a try whose response was lost.
type doubtKey struct{}

// retry decides whether to try again. It does what OpenTofu does, but does not repeat TLS errors and
// redirects.
func retry(ctx context.Context, resp *http.Response, err error) (bool, error) {
	if ctx.Err() != nil {
		return false, ctx.Err()
	}
	var again, doubt bool
	if err != nil {
		err = Classify(ctx, err)
		doubt = errors.Is(err, api.ErrUnavailable)
		again = doubt || errors.Is(err, api.ErrUnreachable)
	} else {
		again = errors.Is(api.FromStatus(resp.StatusCode), api.ErrUnavailable)
		doubt = again
	}
	if doubtful, ok := ctx.Value(doubtKey{}).(*bool); ok && doubt {
		*doubtful = true
	}
	return again, nil
}
