package tofu_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ProtonMail/gopenpgp/v2/crypto"
	"github.com/opentofu/tofudl"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// program returns a program that answers "tofu version -json" as OpenTofu does.
func program(version string) []byte {
	return []byte("#!/bin/sh\n" + `echo '{"terraform_version": "` + version + `", "platform": "linux_amd64", "provider_selections": {}}'` + "\n")
}

// newKey returns a key of the test, and its public half as OpenTofu publishes its own.
func newKey(t *testing.T) (key *crypto.Key, public string) {
	t.Helper()
	key, err := crypto.GenerateKey("test", "test@example.org", "x25519", 0)
	if err == nil {
		public, err = key.GetArmoredPublicKey()
	}
	if err != nil {
		t.Fatal(err)
	}
	return key, public
}

// release serves a signed release of OpenTofu, behind redirects as GitHub does.
type release struct {
	*httptest.Server
	key string
	// archives counts the requests for the archive.
	archives atomic.Int32
	// answer, unless nil, answers the request for the archive, whose content is given.
	answer func(w http.ResponseWriter, r *http.Request, archive []byte)
	// mu guards answer if the requests come from another process.
	mu sync.Mutex
}

func newRelease(t *testing.T, program []byte) *release {
	t.Helper()
	key, public := newKey(t)
	storage, err := tofudl.NewFilesystemStorage(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	mirror, err := tofudl.NewMirror(tofudl.MirrorConfig{}, storage, nil)
	if err != nil {
		t.Fatal(err)
	}
	builder, err := tofudl.NewReleaseBuilder(key)
	if err != nil {
		t.Fatal(err)
	}
	if err := builder.PackageBinary(tofudl.PlatformAuto, tofudl.ArchitectureAuto, program, nil); err != nil {
		t.Fatal(err)
	}
	if err := builder.Build(t.Context(), tofu.Pinned, mirror); err != nil {
		t.Fatal(err)
	}
	rel := &release{key: public}
	mux := http.NewServeMux()
	mux.HandleFunc("/releases/", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, strings.TrimPrefix(r.URL.Path, "/releases"), http.StatusFound)
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		file := httptest.NewRecorder()
		mirror.ServeHTTP(file, r)
		isArchive := strings.HasSuffix(r.URL.Path, ".tar.gz")
		if isArchive {
			rel.archives.Add(1)
		}
		rel.mu.Lock()
		answer := rel.answer
		rel.mu.Unlock()
		if isArchive && answer != nil {
			answer(w, r, file.Body.Bytes())
			return
		}
		w.WriteHeader(file.Code)
		_, _ = w.Write(file.Body.Bytes())
	})
	rel.Server = httptest.NewServer(mux)
	t.Cleanup(rel.Close)
	return rel
}

// find returns a configuration that finds no OpenTofu, and downloads this release.
func (r *release) find(t *testing.T) tofu.FindConfig {
	t.Helper()
	t.Setenv("PATH", t.TempDir())
	cfg := tofu.FindConfig{CacheDir: t.TempDir()}
	cfg.SetReleases(r.URL+"/releases", r.key, time.Minute)
	return cfg
}

func TestDownload(t *testing.T) {
	rel := newRelease(t, program(tofu.Pinned))
	cfg := rel.find(t)
	var events []tfhosts.Event
	cfg.Events = func(e tfhosts.Event) { events = append(events, e) }
	leftover := filepath.Join(cfg.CacheDir, "tofu", ".tofu-"+tofu.Pinned+"1234567") // of a run that was killed
	if err := os.MkdirAll(filepath.Dir(leftover), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(leftover, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	engine, err := tofu.Get(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if engine.Version != tofu.Pinned {
		t.Errorf("the version is %q", engine.Version)
	}
	if len(events) == 0 || !strings.Contains(events[0].Message, rel.URL) {
		t.Errorf("events %v: the first one does not name the server", events)
	}
	if _, err := os.Stat(leftover); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the temporary file of a killed run is still there: %v", err)
	}
	rel.Close()
	again, err := tofu.Get(t.Context(), cfg)
	if err != nil || again.Path != engine.Path {
		t.Errorf("without a network, the second run gets %v, %v", again, err)
	}
}

// network is a listener without a real network, for which the time of synctest can pass.
type network chan net.Conn

func (n network) Accept() (net.Conn, error) {
	if conn, ok := <-n; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (n network) Close() error { close(n); return nil }

func (n network) Addr() net.Addr { return &net.TCPAddr{} }

func (n network) dial(context.Context, string, string) (net.Conn, error) {
	near, far := net.Pipe()
	n <- far
	return near, nil
}

// A slow server is not a silent one.
func TestDownloadSlowly(t *testing.T) {
	rel := newRelease(t, program(tofu.Pinned))
	rel.answer = func(w http.ResponseWriter, _ *http.Request, archive []byte) {
		w.Header().Set("Content-Length", strconv.Itoa(len(archive)))
		for part := range slices.Chunk(archive, len(archive)/10) {
			time.Sleep(50 * time.Second)
			_, _ = w.Write(part)
			w.(http.Flusher).Flush()
		}
	}
	cfg := rel.find(t)
	var progress []string
	cfg.Events = func(e tfhosts.Event) {
		if e.Kind == tfhosts.EventNotice && e.Op == "download" {
			progress = append(progress, e.Message)
		}
	}
	begin, direct := time.Now(), http.DefaultTransport
	defer func() { http.DefaultTransport = direct }()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(begin)) // the key is not valid earlier
		n := make(network)
		http.DefaultTransport = &http.Transport{DialContext: n.dial, DisableKeepAlives: true}
		server := &http.Server{Handler: rel.Config.Handler}
		defer server.Close()
		go func() { _ = server.Serve(n) }() // ends with Close
		if _, err := tofu.Get(t.Context(), cfg); err != nil || len(progress) == 0 {
			t.Errorf("%v, progress %q", err, progress)
		}
	})
}

// A tofu on PATH that is too old is not used, and neither is an old download.
func TestDownloadInsteadOfAnOldVersion(t *testing.T) {
	rel := newRelease(t, program(tofu.Pinned))
	cfg := rel.find(t)
	old := filepath.Join(os.Getenv("PATH"), "tofu")
	cached := filepath.Join(cfg.CacheDir, "tofu", "tofu-1.11.0")
	if err := os.Mkdir(filepath.Dir(cached), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{old, cached} {
		if err := os.WriteFile(path, program("1.11.0"), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	refused := cfg
	refused.NoDownload = true
	if _, err := tofu.Get(t.Context(), refused); !errors.Is(err, tofu.ErrNoEngine) || rel.archives.Load() != 0 {
		t.Errorf("with NoDownload: %v, and %d downloads", err, rel.archives.Load())
	}
	explicit := cfg
	explicit.Explicit = old
	if _, err := tofu.Get(t.Context(), explicit); !errors.Is(err, tofu.ErrNoEngine) || rel.archives.Load() != 0 {
		t.Errorf("with TF_HOSTS_TOFU: %v, and %d downloads", err, rel.archives.Load())
	}

	for range 2 {
		engine, err := tofu.Get(t.Context(), cfg)
		if err != nil || engine.Path == old || engine.Path == cached {
			t.Fatalf("got %v, %v", engine, err)
		}
	}
	if n := rel.archives.Load(); n != 1 {
		t.Errorf("%d downloads, want 1", n)
	}
}

func TestDownloadFails(t *testing.T) {
	_, otherKey := newKey(t)
	for _, tt := range []struct {
		name   string
		answer func(w http.ResponseWriter, r *http.Request, archive []byte)
		change func(*release, *tofu.FindConfig)
		want   func(error) bool
	}{
		{
			name:   "signature of another key",
			change: func(r *release, cfg *tofu.FindConfig) { cfg.SetReleases(r.URL, otherKey, time.Minute) },
			want:   isA[*tofudl.SignatureError],
		},
		{
			name: "wrong checksum",
			answer: func(w http.ResponseWriter, _ *http.Request, archive []byte) {
				archive[len(archive)/2]++
				_, _ = w.Write(archive)
			},
			want: isA[*tofudl.ArtifactCorruptedError],
		},
		{
			name: "cut off",
			answer: func(w http.ResponseWriter, _ *http.Request, archive []byte) {
				w.Header().Set("Content-Length", strconv.Itoa(len(archive)))
				_, _ = w.Write(archive[:len(archive)/2])
			},
			want: func(err error) bool { return errors.Is(err, io.ErrUnexpectedEOF) },
		},
		{
			name: "no answer",
			change: func(r *release, cfg *tofu.FindConfig) {
				r.Config.Handler = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
				cfg.SetReleases(r.URL, r.key, 100*time.Millisecond)
			},
			want: func(err error) bool { return errors.Is(err, tofu.ErrSilent) },
		},
		{
			name: "no answer after the first half",
			answer: func(w http.ResponseWriter, r *http.Request, archive []byte) {
				_, _ = w.Write(archive[:len(archive)/2])
				w.(http.Flusher).Flush()
				<-r.Context().Done()
			},
			change: func(r *release, cfg *tofu.FindConfig) { cfg.SetReleases(r.URL, r.key, 100*time.Millisecond) },
			want:   func(err error) bool { return errors.Is(err, tofu.ErrSilent) },
		},
		{
			name:   "not found",
			answer: func(w http.ResponseWriter, r *http.Request, _ []byte) { http.NotFound(w, r) },
			want:   func(err error) bool { return strings.Contains(err.Error(), "404") },
		},
		{
			name:   "no network",
			change: func(r *release, _ *tofu.FindConfig) { r.Close() },
			want:   func(err error) bool { return strings.Contains(err.Error(), "connection refused") },
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			rel := newRelease(t, program(tofu.Pinned))
			rel.answer = tt.answer
			cfg := rel.find(t)
			if tt.change != nil {
				tt.change(rel, &cfg)
			}
			engine, err := tofu.Get(t.Context(), cfg)
			if err == nil || !tt.want(err) {
				t.Fatalf("Get = %v, %v", engine, err)
			}
			var exit *tfhosts.ExitError
			if !errors.As(err, &exit) || exit.Code != tfhosts.ExitFailed {
				t.Fatalf("%v has no exit code", err)
			}
			path := filepath.Join(cfg.CacheDir, "tofu", "tofu-"+tofu.Pinned)
			for _, part := range []string{rel.URL, ".tar.gz", path, "TF_HOSTS_TOFU"} {
				if !strings.Contains(exit.Hint.String(), part) {
					t.Errorf("the hint %q does not name %s", exit.Hint.String(), part)
				}
			}
			if left, err := filepath.Glob(filepath.Join(cfg.CacheDir, "tofu", "*tofu*")); len(left) > 0 || err != nil {
				t.Errorf("it left %q, %v", left, err)
			}
			// The hint helps.
			if err := os.WriteFile(path, program(tofu.Pinned), 0o755); err != nil {
				t.Fatal(err)
			}
			if engine, err = tofu.Get(t.Context(), cfg); err != nil || engine.Path != path {
				t.Errorf("after following the hint: %v, %v", engine, err)
			}
		})
	}
}

func isA[T error](err error) bool {
	var target T
	return errors.As(err, &target)
}

func TestDownloadOnceForRunsAtTheSameTime(t *testing.T) {
	rel := newRelease(t, program(tofu.Pinned))
	cfg := rel.find(t)
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			if _, err := tofu.Get(t.Context(), cfg); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if n := rel.archives.Load(); n != 1 {
		t.Errorf("%d downloads, want 1", n)
	}
}

// killedRun has the URL, key and cache directory for TestDownloadKilled, in the process that it kills.
const killedRun = "TF_HOSTS_TEST_DOWNLOAD"

func TestDownloadKilled(t *testing.T) {
	if given := os.Getenv(killedRun); given != "" {
		parts := strings.SplitN(given, " ", 3)
		cfg := tofu.FindConfig{CacheDir: parts[1]}
		cfg.SetReleases(parts[0], parts[2], time.Minute)
		engine, err := tofu.Get(t.Context(), cfg)
		t.Fatalf("the process was not killed: %v, %v", engine, err)
	}
	rel := newRelease(t, program(tofu.Pinned))
	half := make(chan bool)
	rel.mu.Lock()
	rel.answer = func(w http.ResponseWriter, r *http.Request, archive []byte) {
		_, _ = w.Write(archive[:len(archive)/2])
		w.(http.Flusher).Flush()
		half <- true
		<-r.Context().Done()
	}
	rel.mu.Unlock()
	cfg := rel.find(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, "-test.run=^TestDownloadKilled$")
	cmd.Env = append(os.Environ(), killedRun+"="+strings.Join([]string{rel.URL, cfg.CacheDir, rel.key}, " "))
	cmd.Stdout = t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	<-half
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait() // it was killed

	rel.answer = nil
	if _, err := tofu.Get(t.Context(), cfg); err != nil {
		t.Error("after the kill:", err)
	}
}

func TestSlowDownloadRealOpenTofu(t *testing.T) {
	installed := tofutest.Engine(t)
	program, err := os.ReadFile(installed.Path)
	if err != nil {
		t.Fatal(err)
	}
	engine, err := tofu.Get(t.Context(), newRelease(t, program).find(t))
	if err != nil {
		t.Fatal(err)
	}
	if engine.Version != installed.Version {
		t.Errorf("the version is %q, want %q", engine.Version, installed.Version)
	}
}

// The other tests run with the version of tools/tofu, so Get downloads the same one.
func TestPinnedVersionIsTested(t *testing.T) {
	b, err := os.ReadFile("../../tools/tofu/go.mod")
	if err != nil || !strings.Contains(string(b), "github.com/opentofu/opentofu v"+tofu.Pinned+" ") {
		t.Errorf("tools/tofu/go.mod has another version than %s, which Get downloads: %v", tofu.Pinned, err)
	}
}
