package steps

import (
	"archive/tar"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

// serve returns a web server for a host, which is not started yet.
func serve(t *testing.T, b *bed, handler http.HandlerFunc) *httptest.Server {
	t.Helper()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", b.shared.fleet.Gateway()+":0")
	if err != nil {
		t.Fatal(err)
	}
	s := &httptest.Server{Listener: listener, Config: &http.Server{Handler: handler}}
	t.Cleanup(s.Close)
	return s
}

// The hosts have curl, the wget of GNU, and the wget and tar of BusyBox. In alice's directory, root unpacks as alice: she
// can put links in the way.
func TestDownloadAndArchiveOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		text := archiveOf(t, "app/bin", "app/conf")
		server := serve(t, b, func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(text)) })
		server.Start()
		b.shell(`id a-user >/dev/null 2>&1 || useradd -m a-user
mkdir -p /srv/a-root /home/a-user/own; echo of root >/srv/a-root/conf
ln -s /srv/a-root /home/a-user/own/app; ln -s /srv/a-root/conf /srv/a-link; ln -s /srv/a-root/conf /home/a-user/link; chown -hR a-user /home/a-user`)
		for _, dest := range []string{"/srv/a-new/app.tgz", "/srv/a-link", "/home/a-user/link"} {
			twice(t, b.Host, newStep(t, "download", Values{"url": server.URL, "sha256": sumOf(text), "dest": dest, "mode": "644"}))
		}
		archive := Values{"src": "/srv/a-new/app.tgz", "dest": "/srv/a-new/out", "creates": "/srv/a-new/out/app/conf"}
		twice(t, b.Host, newStep(t, "archive", archive))
		b.write("/srv/a-new/x.zip", zipOf(t, "zip/", "zip/it"), 0o644)
		twice(t, b.Host, newStep(t, "archive", Values{"src": "/srv/a-new/x.zip", "dest": "/srv/a-new/out", "creates": "/srv/a-new/out/zip"}))
		if got := b.shell("cd /srv/a-new/out; stat -c '%U %a' app/bin zip zip/it"); got != "root 755\nroot 755\nroot 755" {
			t.Errorf("the unpacked files are %s", got)
		}
		// The files belong to the service for which they were unpacked before.
		b.shell("chown -R a-user /srv/a-new/out/app; rm -r /srv/a-new/out/app/*; ln -s /srv/a-root/conf /srv/a-new/out/app/bin")
		fails(t, b.Host, newStep(t, "archive", archive), "a-user can change /srv/a-new/out/app")
		// tar either replaces her link, or cannot write through it.
		own := Values{"src": "/srv/a-new/app.tgz", "dest": "/home/a-user/own", "creates": "/home/a-user/own/app/bin"}
		if res := b.Converge(t.Context(), newStep(t, "archive", own)); res.Err != nil && !strings.Contains(res.Err.Error(), "unpacking") {
			t.Error(res.Err)
		}
		twice(t, b.Host, newStep(t, "archive", Values{"src": "/srv/a-new/app.tgz", "dest": "/home/a-user/free", "creates": "/home/a-user/free/app"}))
		if got := b.shell("stat -c %U /home/a-user/free/app/conf; ls /srv/a-root; cat /srv/a-root/conf"); got != "a-user\nconf\nof root" {
			t.Errorf("after unpacking in alice's directory: %s", got)
		}
	})
}

func TestArchiveKeepsDirectoriesOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		names := []string{"./", "old/", "empty/", "link/", "link/it", "new/", "new/it", "new/ü [x]", "implied/it", " lead", "tab\tbed"}
		var entries []tar.Header
		for _, name := range names {
			entries = append(entries, tar.Header{Name: name, Mode: 0o777})
		}
		for name, text := range map[string]string{
			"plain.tgz":  archiveWith(t, entries...),
			"setuid.tgz": archiveWith(t, append(entries, tar.Header{Name: "s uid", Mode: 0o6777, Size: 1})...),
			"plain.zip":  zipOf(t, names...),
		} {
			src, dest := "/srv/modes-"+name, "/srv/modes-"+name+".d"
			b.write(src, text, 0o644)
			b.shell("mkdir -m 700 " + dest + "; cd " + dest + "; mkdir -m 3770 old empty; mkdir -m 710 old/real; ln -s old/real link")
			facts := "cd " + dest + "; stat -c '%n %a %F' . old empty old/real link; find . ! -type l -perm /022 | sort"
			before := b.shell(facts)
			twice(t, b.Host, newStep(t, "archive", Values{"src": src, "dest": dest, "creates": dest + "/new"}))
			if after := b.shell(facts); after != before {
				t.Errorf("%s changed\n%s\nto\n%s", name, before, after)
			}
		}
		if got := b.shell("stat -c %a '/srv/modes-setuid.tgz.d/s uid'"); got != "6755" {
			t.Errorf("the setuid program has the mode %s", got)
		}
	})
}

func TestNewArchiveAtTheSamePathOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		for src, pack := range map[string]func(*testing.T, ...string) string{"/srv/same.tgz": archiveOf, "/srv/same.zip": zipOf} {
			s := newStep(t, "archive", Values{"src": src, "dest": src + ".d", "creates": src + ".d/app"})
			for _, version := range []string{"one", "two"} {
				b.write(src, pack(t, "app", version), 0o644)
				twice(t, b.Host, s)
				b.shell("test -e " + src + ".d/" + version + " && rm " + src)
				run(t, b.Host, s, Converged)
			}
		}
	})
}

func TestDownloadIsRetriedOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		var requests, refused atomic.Int32
		server := serve(t, b, func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Path == "/moved":
				http.Redirect(w, r, "http://hunter2:hunter2@"+r.Host+"/gone?signature=hunter2", http.StatusFound)
			case r.URL.Path == "/gone":
				refused.Add(1)
				http.NotFound(w, r)
			case requests.Add(1) == 1:
				http.Error(w, "come back later", http.StatusServiceUnavailable)
			case requests.Load() == 2:
				panic(http.ErrAbortHandler)
			default:
				_, _ = w.Write([]byte("x"))
			}
		})
		server.Start()
		args := Values{"url": server.URL + "/moved", "sha256": sumOf("x"), "dest": "/srv/retried"}
		if err := b.Converge(t.Context(), newStep(t, "download", args)).Err; err == nil || strings.Contains(err.Error(), "hunter2") || refused.Load() != 1 {
			t.Errorf("after %d requests for a missing file: %v", refused.Load(), err)
		}
		args["url"] = server.URL
		twice(t, b.Host, newStep(t, "download", args))
	})
}
