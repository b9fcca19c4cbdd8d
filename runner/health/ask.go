package health

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/resolve"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
)

// question runs a check once and returns, in one line, what it saw.
type question func(ctx context.Context, conn *remote.Conn) (string, error)

func questionOf(c tfhosts.HealthCheck) (question, error) {
	switch {
	case len(c.Command) > 0:
		return askCommand(c.Command), nil
	case c.Unit != "":
		return askUnit(c.Unit), nil
	case c.TCP != "":
		return askTCP(c.From, c.TCP), nil
	case c.HTTP != nil:
		return askHTTP(c.From, *c.HTTP)
	}
	return nil, &finalError{errors.New("the check needs one of command, http, tcp and unit")}
}

// commandScript runs the command "$2 …" for at most $1 seconds, so that it ends on the host even
// if the connection does. Its output goes to a file: a child process that it leaves behind would
// keep our output open.
//
//go:embed command.sh
var commandScript string

func askCommand(argv []string) question {
	return func(ctx context.Context, conn *remote.Conn) (string, error) {
		limit := host.TimeoutSeconds(ctx)
		cmd := remote.Command{Script: commandScript, Args: append([]string{strconv.Itoa(limit)}, argv...), Become: true}
		cmd.Timeout = host.Remaining(ctx)
		res, err := conn.Run(ctx, cmd)
		switch {
		case err != nil:
			return "", err
		case res.Code == 0:
			return "exit 0", nil
		case host.TimedOut(res.Code):
			return "", fmt.Errorf("the command did not end within %d s", limit)
		}
		if output := host.Tail(slices.Concat(res.Stdout, res.Stderr), 1); output != "" {
			return "", fmt.Errorf("exit %d: %s", res.Code, output)
		}
		return "", fmt.Errorf("exit %d", res.Code)
	}
}

func askUnit(unit string) question {
	return func(ctx context.Context, conn *remote.Conn) (string, error) {
		cmd := host.Command(`systemctl is-active -- "$1" 2>&1`, unit)
		cmd.Timeout = host.Remaining(ctx)
		res, err := conn.Run(ctx, cmd)
		if err != nil {
			return "", err
		}
		seen := unit + " is " + host.Tail(res.Stdout, 1)
		if res.Code != 0 {
			return "", errors.New(seen)
		}
		return seen, nil
	}
}

// dialer returns how to reach an address: from this machine, or from the node through its SSH
// connection, so that the node needs no tool for it.
func dialer(from string, conn *remote.Conn) func(ctx context.Context, network, addr string) (net.Conn, error) {
	if from == "deployer" {
		return resolve.Dialer{}.DialContext
	}
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		nc, err := conn.DialContext(ctx, network, addr)
		if errors.Is(err, remote.ErrForward) {
			return nil, &finalError{fmt.Errorf(`%w: allow it with AllowTcpForwarding, or check from "deployer" or with a command`, err)}
		}
		return nc, err
	}
}

func askTCP(from, addr string) question {
	return func(ctx context.Context, conn *remote.Conn) (string, error) {
		nc, err := dialer(from, conn)(ctx, "tcp", addr)
		if err != nil {
			return "", err
		}
		_ = nc.Close() // nothing was sent
		return addr + " accepts connections", nil
	}
}

func askHTTP(from string, check tfhosts.HTTPCheck) (question, error) {
	server := cmp.Or(check.StateServer, &tfhosts.StateServerCheck{})
	tlsConfig, err := tlsConfigOf(check)
	if err != nil {
		return nil, &finalError{err}
	}
	return func(ctx context.Context, conn *remote.Conn) (string, error) {
		transport := &http.Transport{
			DialContext:            dialer(from, conn),
			DisableKeepAlives:      true,
			MaxResponseHeaderBytes: maxHeader,
			TLSClientConfig:        tlsConfig,
		}
		if from == "deployer" {
			transport.Proxy = http.ProxyFromEnvironment
		}
		defer transport.CloseIdleConnections()
		client := &http.Client{
			Transport:     transport,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		}
		resp, err := get(ctx, client, check.URL, server.Host)
		if err != nil && server.OrURL != "" && ctx.Err() == nil {
			var otherErr error
			if resp, otherErr = get(ctx, client, server.OrURL, server.Host); otherErr == nil {
				err = nil
			} else {
				err = fmt.Errorf("%w; %w", err, otherErr)
			}
		}
		if err != nil {
			return "", err
		}
		defer resp.Body.Close()
		seen := resp.Status
		if resp.StatusCode >= 400 {
			seen = "expected " + seen
		}
		return seen, judge(resp, check)
	}, nil
}

func tlsConfigOf(check tfhosts.HTTPCheck) (*tls.Config, error) {
	roots, err := authorities(check.CAFile)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: roots, InsecureSkipVerify: check.Insecure}
	server := check.StateServer
	if server == nil {
		return config, nil
	}
	config.ServerName = (&url.URL{Host: server.Host}).Hostname()
	if server.CertPEM != "" {
		cert, err := tls.X509KeyPair([]byte(server.CertPEM), []byte(server.KeyPEM))
		if err != nil {
			return nil, fmt.Errorf("reading the client certificate of the state backend: %w", err)
		}
		config.Certificates = []tls.Certificate{cert}
	}
	return config, nil
}

func get(ctx context.Context, client *http.Client, address, hostHeader string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, &finalError{err}
	}
	req.Host = hostHeader // if empty, the host of the address
	return client.Do(req)
}

// maxHeader limits the header of a response. With the default of 10 MiB, a host could send a million fields.
const maxHeader = 256 << 10

// maxBody is how much of a response is searched.
const maxBody = 1 << 20

func judge(resp *http.Response, check tfhosts.HTTPCheck) error {
	good := slices.Contains(check.Status, resp.StatusCode)
	want := strings.Trim(fmt.Sprint(check.Status), "[]")
	switch {
	case check.StateServer != nil:
		good = resp.StatusCode < 500
		want = "below 500"
	case len(check.Status) == 0:
		good = resp.StatusCode >= 200 && resp.StatusCode < 400
		want = "200 to 399"
	}
	if !good {
		return fmt.Errorf("the response is %s, but should be %s", resp.Status, want)
	}
	if check.Contains == "" {
		return nil
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxBody))
	if err != nil {
		return fmt.Errorf("reading the response: %w", err)
	}
	if !bytes.Contains(body, []byte(check.Contains)) {
		return fmt.Errorf("the response is %s, but does not contain %q", resp.Status, check.Contains)
	}
	return nil
}

// authorities returns those of this machine and those of a PEM file, or nil without a file.
func authorities(file string) (*x509.CertPool, error) {
	if file == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("reading ca_file: %w", err)
	}
	pool, err := x509.SystemCertPool()
	if err != nil {
		pool = x509.NewCertPool() // a machine that has none
	}
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("reading ca_file %q: it contains no PEM certificate", file)
	}
	return pool, nil
}

// byHand returns a command that does the same as the check.
func byHand(h *host.Host, c tfhosts.HealthCheck) tfhosts.Command {
	command := ""
	switch {
	case len(c.Command) > 0:
		return h.SSHRoot(shellescape.QuoteCommand(c.Command))
	case c.Unit != "":
		return h.SSHRoot("systemctl status " + shellescape.Quote(c.Unit))
	case c.TCP != "":
		address, port, _ := net.SplitHostPort(c.TCP)
		command = shellescape.QuoteCommand([]string{"nc", "-zv", address, port})
	case c.HTTP != nil:
		command = shellescape.QuoteCommand([]string{"curl", "--include", c.HTTP.URL})
	}
	if c.From == "deployer" {
		return tfhosts.Shell(command)
	}
	return h.SSH(command)
}
