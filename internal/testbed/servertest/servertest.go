// Package servertest starts a real S3 server (versitygw) or PostgreSQL on loopback for a test. "tools/deps tests"
// installs both. Both offer TLS with a certificate of their own, and ask for a password.
//
//	server := servertest.S3(t)
//	c, err := s3.Open(ctx, server.Address, server.Getenv)
package servertest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// Secret is the secret key of the S3 server and the password of PostgreSQL.
const Secret = "secret-of-the-test-server"

// OtherMachine is a host that tf-hosts does not take for loopback, although connections to it end there. The certificates
// of the servers are valid for it.
const OtherMachine = "0.0.0.0"

// versitygw is the version in tools/s3/go.mod.
const versitygw = "1.8.0"

// nobody is the user and group of the servers if the test runs as root, which PostgreSQL refuses.
const nobody = 65534

// cache is read before a test changes HOME.
var cache = tofutest.Config().CacheDir

// Server is a running server. It stops when the test ends.
type Server struct {
	// Address is the address of a state that does not exist yet, in a bucket or database that does.
	Address string
	// Env has the credentials and the CA, as NAME=VALUE.
	Env []string
	// Backend is the backend block with which plain OpenTofu uses the same state, given Env.
	Backend string
	// Host is 127.0.0.1:PORT, and CAFile has the certificate.
	Host, CAFile string

	t     testing.TB
	dir   string
	argv  []string
	user  *syscall.Credential
	kill  syscall.Signal
	ready func() bool
	cmd   *exec.Cmd
	ended chan struct{}
}

// S3 starts an S3 server with TLS and the bucket "states".
func S3(t testing.TB) *Server { return startS3(t, "https") }

// PlainS3 starts an S3 server without TLS, for tests that look at the requests.
func PlainS3(t testing.TB) *Server { return startS3(t, "http") }

func startS3(t testing.TB, scheme string) *Server {
	t.Helper()
	program := find(t, filepath.Join(cache, "s3", "versitygw-"+versitygw), "versitygw")
	s := newServer(t)
	s.must(os.MkdirAll(s.dir+"/data/states", 0o700))
	s.argv = []string{program, "--port", s.Host, "--access", "tester", "--secret", Secret, "--quiet", "--keep-alive"}
	if scheme == "https" {
		s.argv = append(s.argv, "--cert", s.CAFile, "--key", s.dir+"/key.pem")
	}
	s.argv = append(s.argv, "posix", s.dir+"/data")
	s.kill = syscall.SIGKILL
	s.ready = func() bool {
		conn, err := net.Dial("tcp", s.Host)
		return err == nil && conn.Close() == nil
	}
	endpoint := scheme + "://" + s.Host
	s.Address = "s3://states/fleet.tfstate?endpoint=" + url.QueryEscape(endpoint)
	s.Env = []string{
		"AWS_ACCESS_KEY_ID=tester", "AWS_SECRET_ACCESS_KEY=" + Secret, "AWS_REGION=us-east-1", "AWS_CA_BUNDLE=" + s.CAFile,
		"AWS_EC2_METADATA_DISABLED=true",
	}
	s.Backend = fmt.Sprintf(`backend "s3" {
  bucket                      = "states"
  key                         = "fleet.tfstate"
  endpoints                   = { s3 = %q }
  use_lockfile                = true
  use_path_style              = true
  skip_credentials_validation = true
  skip_requesting_account_id  = true
}`, endpoint)
	s.Start()
	return s
}

// Postgres starts PostgreSQL with the superuser "tester" and the empty database "postgres". Its socket is next to CAFile.
func Postgres(t testing.TB) *Server {
	t.Helper()
	bin := filepath.Dir(find(t, "/usr/lib/postgresql/*/bin/initdb", "initdb"))
	s := newServer(t)
	s.must(os.WriteFile(s.dir+"/password", []byte(Secret), 0o600))
	if os.Geteuid() == 0 {
		s.user = &syscall.Credential{Uid: nobody, Gid: nobody}
		for _, name := range []string{".", "password", "key.pem"} {
			s.must(os.Chown(filepath.Join(s.dir, name), nobody, nobody))
		}
	}
	initdb := s.command(bin+"/initdb", "-D", "data", "-U", "tester", "--pwfile=password", "--auth=scram-sha-256", "--no-sync", "--no-locale", "-E", "UTF8")
	if out, err := initdb.CombinedOutput(); err != nil {
		t.Fatalf("initdb: %v\n%s", err, out)
	}
	_, port, _ := strings.Cut(s.Host, ":")
	s.argv = []string{
		bin + "/postgres", "-D", "data", "-h", "127.0.0.1", "-p", port, "-k", s.dir, "--fsync=off", "--shared_buffers=8MB",
		"--ssl=on", "--ssl_cert_file=" + s.CAFile, "--ssl_key_file=" + s.dir + "/key.pem",
	}
	s.kill = syscall.SIGQUIT // ends all sessions at once; the next start recovers as after a crash
	s.ready = func() bool {
		status, _ := os.ReadFile(s.dir + "/data/postmaster.pid") // missing at first
		return strings.Contains(string(status), "\nready")
	}
	s.Address = "postgres://tester@" + s.Host + "/postgres"
	s.Env = []string{"PGPASSWORD=" + Secret, "PGSSLMODE=verify-full", "PGSSLROOTCERT=" + s.CAFile}
	s.Backend = fmt.Sprintf("backend \"pg\" {\n  conn_str = %q\n}", s.Address)
	s.Start()
	return s
}

// find returns the last program that matches pattern, or the one of PATH. It skips the test like fleettest.Tool, and with -short.
func find(t testing.TB, pattern, name string) string {
	t.Helper()
	if testing.Short() && os.Getenv("TF_HOSTS_REQUIRE_HOSTS") != "1" {
		t.Skip("starts a server, which -short leaves out")
	}
	if found, _ := filepath.Glob(pattern); len(found) > 0 { // the pattern is valid
		return found[len(found)-1]
	}
	return fleettest.Tool(t, name)
}

func newServer(t testing.TB) *Server {
	t.Helper()
	s := &Server{t: t, Host: "127.0.0.1:" + strconv.Itoa(fleettest.FreePort(t))}
	var err error
	s.dir, err = os.MkdirTemp("", "servertest") // another user cannot enter t.TempDir
	s.must(err)
	if syscall.Setxattr(s.dir, "user.test", []byte("1"), 0) != nil { // versitygw needs them, and tmpfs has them since Linux 6.6
		s.must(os.Remove(s.dir))
		s.dir, err = os.MkdirTemp("/var/tmp", "servertest")
		s.must(err)
	}
	t.Cleanup(func() {
		s.Stop()
		s.must(os.RemoveAll(s.dir))
	})
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	s.must(err)
	template := &x509.Certificate{
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1), net.ParseIP(OtherMachine)}, IsCA: true, BasicConstraintsValid: true,
	}
	template.Subject.CommonName = "servertest"
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	s.must(err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	s.must(err)
	s.CAFile = s.dir + "/cert.pem"
	s.must(os.WriteFile(s.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o644))
	s.must(os.WriteFile(s.dir+"/key.pem", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), 0o600))
	return s
}

// Getenv returns a variable of Env. The last value counts.
func (s *Server) Getenv(name string) (value string) {
	for _, pair := range s.Env {
		if v, ok := strings.CutPrefix(pair, name+"="); ok {
			value = v
		}
	}
	return value
}

// Start starts a stopped server on the same port and with the same data, and waits until it answers.
func (s *Server) Start() {
	s.t.Helper()
	log, err := os.Create(s.dir + "/log")
	s.must(err)
	defer log.Close()
	cmd, ended := s.command(s.argv...), make(chan struct{})
	cmd.Stdout, cmd.Stderr = log, log
	started := make(chan error)
	go func() {
		// Pdeathsig comes when this thread ends, and another test may end it unless it is locked.
		runtime.LockOSThread()
		err := cmd.Start()
		if started <- err; err == nil {
			_ = cmd.Wait() // it ends with a signal
		}
		close(ended)
	}()
	s.must(<-started)
	s.cmd, s.ended = cmd, ended
	for !s.ready() {
		select {
		case <-ended:
			text, _ := os.ReadFile(log.Name())
			s.t.Fatalf("%s ended with %v:\n%s", s.argv[0], cmd.ProcessState, text)
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// Stop ends the server as a crash would, without finishing its requests.
func (s *Server) Stop() {
	if s.cmd != nil {
		_ = s.cmd.Process.Signal(s.kill) // it may have ended
		<-s.ended
		s.cmd = nil
	}
}

// Restart is Stop, then Start.
func (s *Server) Restart() {
	s.t.Helper()
	s.Stop()
	s.Start()
}

func (s *Server) command(argv ...string) *exec.Cmd {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir, cmd.Env = s.dir, []string{"PATH=" + os.Getenv("PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: s.user, Pdeathsig: s.kill}
	return cmd
}

func (s *Server) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}
