package provider

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-plugin"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6/tf6server"
)

// Source is the provider's address in required_providers.
const Source = "registry.opentofu.org/fediversity/conn3x"

// Server serves the provider to all OpenTofu processes of one run, from this process. They share its
// connections.
type Server struct {
	// Loaded is called when OpenTofu asks for the schema, and OpenTofu waits for it. By then OpenTofu has read the
	// configuration, but has evaluated no resource. Set it before Start, or leave it nil.
	Loaded func()

	hosts    *Runtime
	protocol func() tfprotov6.ProviderServer
	dir      string
}

// NewServer returns a Server, which you have to close. It changes two variables in the environment
// of this process. They turn off the log of the plugin SDK, which would go to stderr, and its
// dump of the requests, which contain write-only values.
func NewServer(hosts *Runtime) (*Server, error) {
	// The path of a socket can only have 107 bytes.
	base := os.TempDir()
	if len(base) > 40 {
		base = "/tmp"
	}
	dir, err := os.MkdirTemp(base, "tf-hosts-") // 0700
	if err != nil {
		return nil, fmt.Errorf("creating the directory of the provider's socket: %w", err)
	}
	if err := quietSDK(); err != nil {
		return nil, errors.Join(fmt.Errorf("preparing the provider's server: %w", err), os.RemoveAll(dir))
	}
	s := &Server{hosts: hosts, dir: dir}
	s.protocol = func() tfprotov6.ProviderServer {
		p := newProtocol(hosts)
		p.loaded = s.Loaded
		return p
	}
	return s, nil
}

// quietSDK keeps the plugin SDK from logging and from dumping requests.
func quietSDK() error {
	return errors.Join(os.Setenv("TF_LOG_SDK", "off"), os.Unsetenv("TF_LOG_SDK_PROTO_DATA_DIR"))
}

// Close removes the sockets and closes the connections. Stop all servers first.
func (s *Server) Close() error {
	return errors.Join(s.hosts.Close(), os.RemoveAll(s.dir))
}

// Serving is a running server. Each OpenTofu process needs its own, because an interrupt of one process cancels
// all calls of its server.
type Serving struct {
	// Env is for the environment of OpenTofu: TF_REATTACH_PROVIDERS=…
	Env string
	// Stop stops the server. Its OpenTofu process must have ended.
	Stop func()
}

// socketDirLock is held until a server listens. The plugin library takes the directory of the socket only from the
// environment, which all Servers of this process share.
var socketDirLock sync.Mutex

// Start serves the provider until Serving.Stop, in a directory that only this user can enter.
func (s *Server) Start(ctx context.Context) (*Serving, error) {
	socketDirLock.Lock()
	defer socketDirLock.Unlock()
	if err := os.Setenv(plugin.EnvUnixSocketDir, s.dir); err != nil {
		return nil, fmt.Errorf("preparing the provider's server: %w", err)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	configs, failed := make(chan *plugin.ReattachConfig), make(chan error, 1)
	var ended sync.WaitGroup
	ended.Go(func() {
		failed <- tf6server.Serve(Source, s.protocol,
			tf6server.WithDebug(ctx, configs, nil), tf6server.WithGoPluginLogger(hclog.NewNullLogger()))
	})
	stop := func() {
		cancel()
		ended.Wait() // the socket is gone
	}
	select {
	case config := <-configs:
		return &Serving{Env: reattach(config), Stop: stop}, nil
	case err := <-failed:
		stop()
		err = cmp.Or(err, errors.New("the server stopped"))
		return nil, fmt.Errorf("serving the provider in %q: %w", filepath.Base(s.dir), err)
	}
}

// reattach returns the variable that makes OpenTofu use the server. Without Test, OpenTofu 1.12 would try to stop
// the server, and crash.
func reattach(config *plugin.ReattachConfig) string {
	type address struct{ Network, String string }
	type entry struct {
		Protocol        string
		ProtocolVersion int
		Pid             int
		Test            bool
		Addr            address
	}
	text, _ := json.Marshal(map[string]entry{Source: {
		Protocol: "grpc", ProtocolVersion: 6, Pid: config.Pid, Test: true,
		Addr: address{Network: config.Addr.Network(), String: config.Addr.String()},
	}}) // never fails for such values
	return "TF_REATTACH_PROVIDERS=" + string(text)
}

// ServePlugin serves the provider to the OpenTofu process that started this program, until that process ends it.
func ServePlugin(hosts *Runtime) error {
	if os.Getenv("TF_LOG_SDK") == "" {
		if err := quietSDK(); err != nil {
			return fmt.Errorf("preparing the provider: %w", err)
		}
	}
	// OpenTofu checks the configuration with one process of the plugin, plans with the next, and applies with another.
	file, run := recordOfTofu(hosts)
	served := newProtocol(hosts)
	served.loadLogins = func() error { return hosts.Logins.Load(file, run) }
	err := tf6server.Serve(Source, func() tfprotov6.ProviderServer { return served }, tf6server.WithGoPluginLogger(hclog.NewNullLogger()))
	if hosts.configured.seen.Load() && !hosts.Logins.AreComplete() || hosts.configured.late.Load() {
		err = errors.Join(err, hosts.Logins.Save(file, run))
	}
	return errors.Join(err, hosts.Close())
}

// recordOfTofu returns the file for the record of the OpenTofu process that started this plugin, and an ID of that
// process. Plugins of other processes must not use the record.
func recordOfTofu(hosts *Runtime) (file, run string) {
	folder, err := os.Getwd()
	if err != nil {
		folder = "/"
	}
	sum := sha256.Sum256([]byte(folder))
	run = strconv.Itoa(os.Getppid())
	if stat, err := os.ReadFile("/proc/" + run + "/stat"); err == nil { // not on every system
		after := stat[bytes.LastIndexByte(stat, ')')+1:]
		if fields := strings.Fields(string(after)); len(fields) > startTime {
			run += " " + fields[startTime]
		}
	}
	return filepath.Join(hosts.Conns.cfg.WorkDir, "configured", hex.EncodeToString(sum[:8])+".json"), run
}

// startTime is the index of the start time among the fields that follow the process
// name in /proc/PID/stat.
const startTime = 19
