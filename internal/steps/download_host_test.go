package steps

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// serve returns a web server for the hosts, which is not started yet.
func serve(t *testing.T, handler http.HandlerFunc) *httptest.Server {
	t.Helper()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", shared.fleet.Gateway()+":0")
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
		server := serve(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(text)) })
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
