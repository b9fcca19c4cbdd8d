package tofu

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/gofrs/flock"
	"github.com/opentofu/tofudl"
	"github.com/opentofu/tofudl/branding"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Pinned is the version that Get downloads. The tests use the same one: tools/tofu/go.mod.
const Pinned = "1.12.6"

// archive is the file of a release with the program for this machine.
const archive = "tofu_" + Pinned + "_" + runtime.GOOS + "_" + runtime.GOARCH + ".tar.gz"

// errSilent reports a server that accepts connections and does not answer, or stops in the middle.
var errSilent = errors.New("the server sent nothing")

// releases describes where to download OpenTofu.
type releases struct {
	// url is the directory of the releases.
	url string
	// key is the armored public key that signs them.
	key string
	// silenceLimit is how long the server may send nothing.
	silenceLimit time.Duration
}

func officialReleases() releases {
	return releases{
		url:          "https://github.com/opentofu/opentofu/releases/download",
		key:          branding.DefaultGPGKey,
		silenceLimit: 10 * time.Second,
	}
}

// Get returns the OpenTofu that Find finds. If there is none, or none that is new enough, it
// downloads one to the cache, where Find finds it the next time.
func Get(ctx context.Context, cfg FindConfig) (*Engine, error) {
	engine, err := cfg.find(ctx, cfg.cachedVersion)
	switch {
	case err == nil || !errors.Is(err, ErrNoEngine):
		return engine, err
	case cfg.Explicit != "":
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, "set TF_HOSTS_TOFU to OpenTofu 1.12 or newer, or unset it", err)
	case cfg.NoDownload:
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, "install OpenTofu 1.12 or newer, set TF_HOSTS_TOFU=/path/to/tofu, or unset TF_HOSTS_NO_DOWNLOAD", err)
	}
	if errors.Is(err, errTooOld) {
		cfg.Events.Notice(err.Error())
	}
	path, err := cfg.download(ctx)
	if err != nil {
		return nil, err
	}
	return cfg.accept(ctx, path, cfg.cachedVersion)
}

// download returns the path of the pinned version in the cache, and downloads it if it is not there.
// Of several runs, one downloads and the others wait.
func (cfg FindConfig) download(ctx context.Context) (string, error) {
	from := cfg.releases
	if from.url == "" {
		from = officialReleases()
	}
	dir := filepath.Join(cfg.CacheDir, "tofu")
	path := filepath.Join(dir, buildPrefix+Pinned)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("downloading OpenTofu: %w", err)
	}
	lock := flock.New(filepath.Join(dir, "lock"))
	free, err := lock.TryLock()
	if err == nil && !free {
		cfg.Events.Notice("waiting for another run that is downloading OpenTofu")
		_, err = lock.TryLockContext(ctx, 100*time.Millisecond)
	}
	if err != nil {
		return "", fmt.Errorf("waiting for the lock %q: %w", lock.Path(), err)
	}
	defer lock.Unlock()
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	url := from.url + "/v" + Pinned + "/" + archive
	cfg.Events.Notice("getting OpenTofu " + Pinned + " from " + url)
	cfg.Events.Step("download", "downloading OpenTofu")
	program, err := from.fetch(ctx, cfg.Events)
	if err == nil {
		err = durable.Sweep(dir) // of a run that was killed
	}
	if err == nil {
		err = durable.Replace(path, program, 0o755, "tofu", nil)
	}
	if ctx.Err() != nil {
		return "", fmt.Errorf("downloading OpenTofu: %w", context.Cause(ctx))
	}
	if err != nil {
		hint := fmt.Sprintf("download %s yourself, unpack it, and move its file tofu to %s; or set TF_HOSTS_TOFU=/path/to/tofu", url, path)
		return "", tfhosts.WithExit(tfhosts.ExitFailed, hint, fmt.Errorf("downloading OpenTofu %s: %w", Pinned, err))
	}
	return path, nil
}

// fetch downloads the program and checks its signature. The program stays in memory until then.
func (from releases) fetch(ctx context.Context, events tfhosts.Events) ([]byte, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silent := time.AfterFunc(from.silenceLimit, func() { cancel(fmt.Errorf("%w for %s", errSilent, from.silenceLimit)) })
	defer silent.Stop()
	reported := time.Now()
	server := &transport{received: func(done, total int64) {
		silent.Reset(from.silenceLimit)
		if time.Since(reported) > from.silenceLimit/2 {
			reported = time.Now()
			events.Send(tfhosts.Event{
				Kind: tfhosts.EventNotice, Op: "download",
				Message: humanize.IBytes(uint64(done)) + " of " + humanize.IBytes(uint64(max(done, total))),
			})
		}
	}}
	downloader, err := tofudl.New(
		tofudl.ConfigGPGKey(from.key),
		tofudl.ConfigDownloadMirrorURLTemplate(from.url+"/v{{ .Version }}/{{ .Artifact }}"),
		tofudl.ConfigHTTPClient(&http.Client{Transport: server}),
	)
	if err != nil {
		return nil, err
	}
	const sums = "tofu_" + Pinned + "_SHA256SUMS"
	program, err := downloader.DownloadVersion(ctx,
		tofudl.VersionWithArtifacts{ID: Pinned, Files: []string{sums, sums + ".gpgsig", archive}},
		tofudl.PlatformAuto, tofudl.ArchitectureAuto)
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), server.err, err)
	}
	return program, nil
}

// transport makes the requests of a download, one after the other.
type transport struct {
	// received is called when the server has sent a part of an answer.
	received func(done, total int64)
	// err is why a request failed. tofudl ignores it for the archive, and reports a wrong checksum.
	err error
}

func (t *transport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := http.DefaultTransport.RoundTrip(req)
	if err == nil && resp.StatusCode >= http.StatusBadRequest {
		resp.Body.Close()
		err = fmt.Errorf("%s answered %q to %s", req.URL.Host, resp.Status, req.URL.Path)
	}
	if err != nil {
		t.err = err
		return nil, err
	}
	t.received(0, resp.ContentLength)
	resp.Body = &body{ReadCloser: resp.Body, from: t, total: resp.ContentLength}
	return resp, nil
}

type body struct {
	io.ReadCloser
	from        *transport
	done, total int64
}

func (b *body) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		b.done += int64(n)
		b.from.received(b.done, b.total)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		b.from.err = err
	}
	return n, err
}
