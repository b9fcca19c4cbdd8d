package steps

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// The host downloads with curl, or with wget if that is missing. What has the wrong checksum never reaches the path.
func TestDownload(t *testing.T) {
	requests := 0
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests++
		if r.URL.Path != "/a file" {
			http.Error(w, "nothing here", http.StatusNotFound)
			return
		}
		_, _ = w.Write([]byte("content\x00"))
	}))
	defer server.Close()
	wget := privateHost(t)
	wget.shell = append(wget.shell[:2:2], "/bin/sh", "-c", `mount --bind /dev/null "$(command -v curl)" && exec "$@"`, "sh", "/bin/sh")
	for name, h := range map[string]*Host{"curl": privateHost(t), "wget": wget} {
		t.Run(name, func(t *testing.T) {
			dest := filepath.Join(t.TempDir(), "new", "file")
			args := func(path, sum, mode string) Values {
				return Values{"url": server.URL + path, "sha256": sum, "dest": dest, "mode": mode}
			}
			fails(t, h, newStep(t, "download", args("/a%20file", sumOf("other"), "755")), sumOf("other"), sumOf("content\x00"))
			fails(t, h, newStep(t, "download", args("/none", sumOf("other"), "755")), "/none", "404")
			if _, err := os.Stat(dest); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("after a failure: %v", err)
			}
			good := newStep(t, "download", args("/a%20file", strings.ToUpper(sumOf("content\x00")), "755"))
			run(t, h, good, Changed)
			before := requests
			run(t, h, good, Converged)
			run(t, h, newStep(t, "download", args("/none", sumOf("content\x00"), "600")), Changed)
			if requests != before {
				t.Error("a file with the right checksum was downloaded again")
			}
			fails(t, h, newStep(t, "download", args("/a%20file", sumOf("other"), "755")), "SHA-256")
			if b, err := os.ReadFile(dest); string(b) != "content\x00" || err != nil {
				t.Errorf("after a failed change, the file has %q, %v", b, err)
			}
			info, err := os.Stat(dest)
			if err != nil || info.Mode().Perm() != 0o600 {
				t.Errorf("the mode is %v, %v", info.Mode(), err)
			}
			s := newStep(t, "download", Values{"url": server.URL, "sha256": sumOf("content\x00"), "dest": dest, "on_remove": DeleteTarget})
			s.Revision = "0000000000000001"
			run(t, h, s, Converged)
			if err := h.Remove(t.Context(), s); err != nil {
				t.Error(err)
			}
			left, err := os.ReadDir(filepath.Dir(dest))
			if err != nil || len(left) > 0 {
				t.Errorf("left behind: %v, %v", left, err)
			}
		})
	}
}

// Secret headers reach the server of the URL, but not the one that it redirects to.
func TestDownloadSendsHeadersToOneServer(t *testing.T) {
	var seen []http.Header
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		seen = append(seen, r.Header)
		_, _ = w.Write([]byte("x"))
	}))
	defer other.Close()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		seen = append(seen, r.Header)
		to := "/again"
		if r.URL.Path == to {
			to = other.URL
		}
		http.Redirect(w, r, to, http.StatusFound)
	}))
	defer server.Close()
	const secret = `it's "secret" \n $HOME`
	dir := t.TempDir()
	run(t, privateHost(t), newStep(t, "download", Values{
		"url": server.URL, "sha256": sumOf("x"), "dest": filepath.Join(dir, "x"),
		"headers": map[string]string{"Accept": "a/b"}, "headers_wo": map[string]string{"Private-Token": secret},
	}), Changed)
	if len(seen) != 3 {
		t.Fatalf("%d requests, want 3", len(seen))
	}
	for i, want := range []string{secret, secret, ""} {
		if got := seen[i].Get("Private-Token"); got != want {
			t.Errorf("request %d has the token %q, want %q", i, got, want)
		}
	}
	for _, bad := range []string{"ftp://x/y", "http://a:b@x/", "/x", "http://x/a b"} {
		if checkURL("")(bad) == "" {
			t.Errorf("%q was accepted", bad)
		}
	}
}

// archiveOf returns a tar.gz whose files belong to the user with the ID 1000, and which everybody can write.
func archiveOf(t *testing.T, files ...string) string {
	var all []tar.Header
	for _, name := range files {
		all = append(all, tar.Header{Name: name, Mode: 0o777, Size: int64(len(name))})
	}
	return archiveWith(t, all...)
}

// archiveWith returns an archive like archiveOf. The content of each file is its name.
func archiveWith(t *testing.T, files ...tar.Header) string {
	t.Helper()
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	a := tar.NewWriter(z)
	for _, file := range files {
		file.Uid, file.Gid = 1000, 1000
		if err := a.WriteHeader(&file); err != nil {
			t.Fatal(err)
		}
		if _, err := a.Write([]byte(file.Name[:file.Size])); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(a.Close(), z.Close()); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// zipOf returns a zip file with directories and files that everybody can write. Directories end with a slash.
func zipOf(t *testing.T, names ...string) string {
	t.Helper()
	var b bytes.Buffer
	z := zip.NewWriter(&b)
	for _, name := range names {
		file := &zip.FileHeader{Name: name}
		file.SetMode(0o777)
		if strings.HasSuffix(name, "/") {
			file.SetMode(0o777 | os.ModeDir)
		}
		if _, err := z.CreateHeader(file); err != nil {
			t.Fatal(err)
		}
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestZipArchive(t *testing.T) {
	h, top := privateHost(t), t.TempDir()
	dest := filepath.Join(top, "dest")
	if err := errors.Join(os.WriteFile(filepath.Join(top, "x.ZIP"), []byte(zipOf(t, "a b/", "a b/c/", "a b/c/it")), 0o600), os.MkdirAll(filepath.Join(dest, "a b"), 0o755)); err != nil {
		t.Fatal(err)
	}
	s := newStep(t, "archive", Values{"src": filepath.Join(top, "x.ZIP"), "dest": dest, "creates": filepath.Join(dest, "a b", "c", "it")})
	if err := os.Chown(filepath.Join(dest, "a b"), 65534, 65534); err == nil {
		fails(t, h, s, "nobody can change")
		if err := os.Chown(filepath.Join(dest, "a b"), 0, 0); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Chmod(filepath.Join(dest, "a b"), 0o775); err != nil {
		t.Fatal(err)
	}
	run(t, h, s, Changed)
	for name, mode := range map[string]os.FileMode{"a b": 0o775, "a b/c": 0o755, "a b/c/it": 0o755} { // the first one was there before
		if info, err := os.Stat(filepath.Join(dest, name)); err != nil || info.Mode().Perm() != mode {
			t.Errorf("%s has the mode %v, %v", name, info.Mode(), err)
		}
	}
	run(t, h, s, Converged)
}

// A user can change a directory whose name GNU tar prints with escapes.
func TestArchiveInADirectoryOfAUser(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root, to create a directory of another user")
	}
	h, top := privateHost(t), t.TempDir()
	src, books := filepath.Join(top, "x.tgz"), filepath.Join(top, "Bücher")
	if err := errors.Join(os.WriteFile(src, []byte(archiveOf(t, "Bücher/new/one")), 0o600), os.Mkdir(books, 0o755), os.Chown(books, 65534, 65534)); err != nil {
		t.Fatal(err)
	}
	fails(t, h, newStep(t, "archive", Values{"src": src, "dest": top, "creates": filepath.Join(books, "new")}), "nobody can change "+books)
}

func TestArchive(t *testing.T) {
	h, top := privateHost(t), t.TempDir()
	src, dest := filepath.Join(top, "it's.tgz"), filepath.Join(top, "new", "dest")
	write := func(text string) {
		if err := os.WriteFile(src, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	step := func(creates string) *Step {
		return newStep(t, "archive", Values{"src": src, "dest": dest, "creates": filepath.Join(dest, creates)})
	}
	fails(t, h, step("app/bin"), src+" does not exist")
	whole := archiveOf(t, "app/bin", "app/conf")
	// If the archive ends too early, the next run must not take it for unpacked.
	write(whole[:len(whole)-20])
	fails(t, h, step("app"), "unpacking")
	write(whole)
	fails(t, h, step("other"), "did not create")
	if err := os.RemoveAll(dest); err != nil {
		t.Fatal(err)
	}
	run(t, h, step("app"), Changed)
	run(t, h, step("app"), Converged)
	if b, err := os.ReadFile(filepath.Join(dest, "app", "conf")); string(b) != "app/conf" || err != nil {
		t.Errorf("the file has %q, %v", b, err)
	}
	if info, err := os.Stat(filepath.Join(dest, "app", "bin")); err != nil || info.Mode().Perm() != 0o755 {
		t.Errorf("app/bin has the mode %v, %v", info.Mode(), err)
	}
	// Another archive is unpacked although creates exists, and replaces files.
	if err := os.WriteFile(filepath.Join(dest, "app", "conf"), []byte("edited"), 0o600); err != nil {
		t.Fatal(err)
	}
	again := step("app")
	again.Prior = Values{"src": "/old.tgz", "dest": dest, "creates": again.Args["creates"]}
	run(t, h, again, Changed)
	if b, err := os.ReadFile(filepath.Join(dest, "app", "conf")); string(b) != "app/conf" || err != nil {
		t.Errorf("after a change of src, the file has %q, %v", b, err)
	}
	again.Prior = again.Args
	run(t, h, again, Converged)
	// If that fails, the next run unpacks it again, although the arguments are those of the state then.
	again.Prior = Values{"src": "/old.tgz", "dest": dest, "creates": again.Args["creates"]}
	write(whole[:len(whole)-20])
	fails(t, h, again, "unpacking")
	write(whole)
	again.Prior = again.Args
	twice(t, h, again)
}

// The host loses power when half of the archive is unpacked, and creates exists.
func TestPowerIsLostWhileUnpacking(t *testing.T) {
	const bin = "/usr/local/sbin" // the first directory in the PATH of a script
	if _, err := os.Stat(bin); err != nil {
		t.Skip(err)
	}
	h, top := privateHost(t), t.TempDir()
	fakes, src, dest := t.TempDir(), filepath.Join(top, "x.tgz"), filepath.Join(top, "new")
	h.shell[4] = "mount --bind " + quote(fakes) + " " + bin + " && " + h.shell[4]
	h.shell = append([]string{"setsid", "-w"}, h.shell...) // tar kills its process group
	tar := filepath.Join(fakes, "tar")
	if err := errors.Join(
		os.WriteFile(src, []byte(archiveOf(t, "app/bin", "app/conf")), 0o600),
		os.WriteFile(tar, []byte("#!/bin/sh\ncase $1 in -x*) ;; *) exec /bin/tar \"$@\" ;; esac\nmkdir app\nkill -KILL 0\n"), 0o700),
	); err != nil {
		t.Fatal(err)
	}
	s := newStep(t, "archive", Values{"src": src, "dest": dest, "creates": filepath.Join(dest, "app")})
	if res := h.Converge(t.Context(), s); res.Err == nil {
		t.Fatal("tar was not interrupted")
	}
	if _, err := os.Stat(filepath.Join(dest, "app")); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(tar); err != nil {
		t.Fatal(err)
	}
	twice(t, h, s)
	if _, err := os.Stat(filepath.Join(dest, "app", "conf")); err != nil {
		t.Error(err)
	}
}

// What root unpacks belongs to root, and not to the user whose setuid program, disk or open file it was.
func TestArchiveMakesAUserRoot(t *testing.T) {
	const bin = "/usr/local/sbin" // the first directory in the PATH of a script
	if _, err := os.Stat(bin); err != nil || os.Getuid() != 0 {
		t.Skip("needs root and ", bin)
	}
	h, top := privateHost(t), t.TempDir()
	fakes, src, dest := t.TempDir(), filepath.Join(top, "x.tgz"), filepath.Join(top, "new")
	h.shell[4] = "mount --bind " + quote(fakes) + " " + bin + " && " + h.shell[4]
	write := func(path, text string, mode os.FileMode) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), mode); err != nil {
			t.Fatal(err)
		}
	}
	chown := func(uid int) {
		t.Helper()
		if err := os.Chown(src, uid, uid); err != nil {
			t.Fatal(err)
		}
	}
	s := newStep(t, "archive", Values{"src": src, "dest": dest, "creates": filepath.Join(dest, "app")})
	setuid := archiveWith(t, tar.Header{Name: "app", Mode: 0o4755, Size: 3})
	for _, text := range []string{
		setuid,
		archiveWith(t, tar.Header{Name: "app", Mode: 0o2755, Size: 3}),
		archiveWith(t, tar.Header{Name: "app", Mode: 0o666, Typeflag: tar.TypeChar, Devmajor: 1, Devminor: 3}),
	} {
		write(src, text, 0o644)
		chown(65534)
		fails(t, h, s, "setuid")
		if _, err := os.Lstat(filepath.Join(dest, "app")); err == nil {
			t.Error("the file was unpacked")
		}
	}

	// The owner of the archive replaces its content between the checks and the unpacking.
	write(src, archiveWith(t, tar.Header{Name: "app", Mode: 0o777, Size: 3}), 0o644)
	write(filepath.Join(fakes, "other"), setuid, 0o644)
	write(filepath.Join(fakes, "tar"), "#!/bin/sh\n/bin/tar \"$@\" || exit\ncase $1 in -tv*) cat "+bin+"/other >"+quote(src)+" ;; esac\n", 0o755)
	chown(65534)
	if err := h.Converge(t.Context(), s).Err; !errors.Is(err, ErrUnverified) {
		t.Errorf("the archive is not the one that was unpacked, and the error is %v", err)
	}
	info, err := os.Stat(filepath.Join(dest, "app"))
	if err != nil || info.Mode() != 0o755 {
		t.Errorf("the unpacked file has the mode %v, %v", info.Mode(), err)
	}
	if left, err := filepath.Glob(filepath.Join(dest, ".*")); err != nil || len(left) > 0 {
		t.Errorf("the step left %q, %v", left, err)
	}

	// Root trusts its own archives.
	if err := os.RemoveAll(dest); err != nil {
		t.Fatal(err)
	}
	write(src, setuid, 0o644)
	chown(0)
	run(t, h, s, Changed)
	if info, err := os.Stat(filepath.Join(dest, "app")); err != nil || info.Mode() != 0o755|os.ModeSetuid {
		t.Errorf("the file from an archive of root has the mode %v, %v", info.Mode(), err)
	}
}

// The SHA-256 in the state protects a file that somebody else has put there, unless it is that of a skipped change.
func TestRemovalOfADownload(t *testing.T) {
	h := privateHost(t)
	dest := filepath.Join(t.TempDir(), "file")
	for _, outdated := range []bool{false, true} {
		if err := os.WriteFile(dest, []byte("earlier"), 0o600); err != nil {
			t.Fatal(err)
		}
		s := newStep(t, "download", Values{"url": "http://h/", "sha256": sumOf("later"), "dest": dest, "on_remove": DeleteTarget})
		recorded(t, h, s)
		s.Outdated, s.Args["url"] = outdated, "http://h/later"
		err := h.Remove(t.Context(), s)
		if _, gone := os.Stat(dest); errors.Is(err, ErrNotOurs) == outdated || (gone != nil) != outdated {
			t.Errorf("outdated %v: %v, %v", outdated, err, gone)
		}
	}
}

// The unzip of BusyBox keeps the setuid bit. That of Info-ZIP does not.
func TestZipArchiveMakesAUserRoot(t *testing.T) {
	const bin = "/usr/local/sbin" // the first directory in the PATH of a script
	if os.Getuid() != 0 {
		t.Skip("needs root, to create an archive of another user")
	}
	busybox := fleettest.Tool(t, "busybox")
	h, top := privateHost(t), t.TempDir()
	fakes, src, dest := t.TempDir(), filepath.Join(top, "x.zip"), filepath.Join(top, "new")
	h.shell[4] = "mount --bind " + quote(fakes) + " " + bin + " && " + h.shell[4]
	var b bytes.Buffer
	z := zip.NewWriter(&b)
	app := &zip.FileHeader{Name: "app"}
	app.SetMode(0o755 | os.ModeSetuid)
	_, err := z.CreateHeader(app)
	if err := errors.Join(err, z.Close(), os.WriteFile(src, b.Bytes(), 0o644), os.Chown(src, 65534, 65534)); err != nil {
		t.Fatal(err)
	}
	s := newStep(t, "archive", Values{"src": src, "dest": dest, "creates": filepath.Join(dest, "app")})
	link := filepath.Join(fakes, "unzip")
	if err := os.Symlink(busybox, link); err != nil {
		t.Fatal(err)
	}
	fails(t, h, s, "BusyBox")
	if err := os.Remove(link); err != nil {
		t.Fatal(err)
	}
	run(t, h, s, Changed)
	if info, err := os.Stat(filepath.Join(dest, "app")); err != nil || info.Mode() != 0o755 {
		t.Errorf("the unpacked file has the mode %v, %v", info.Mode(), err)
	}
}

// Two archives of a user make root write elsewhere: the first contains a link to a directory, and the second a file below
// that link.
func TestArchiveWritesThroughALinkOfAnEarlierOne(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root, to create an archive of another user")
	}
	h, top := privateHost(t), t.TempDir()
	src, dest, elsewhere := filepath.Join(top, "x.tgz"), filepath.Join(top, "new"), filepath.Join(top, "cron.d")
	write := func(text string) {
		t.Helper()
		if err := errors.Join(os.WriteFile(src, []byte(text), 0o644), os.Chown(src, 65534, 65534)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir(elsewhere, 0o755); err != nil {
		t.Fatal(err)
	}
	s := newStep(t, "archive", Values{"src": src, "dest": dest, "creates": filepath.Join(dest, "app")})
	link := func(name, to string) tar.Header {
		return tar.Header{Name: name, Typeflag: tar.TypeSymlink, Linkname: to}
	}
	write(archiveWith(t, link("conf\nd", elsewhere)))
	fails(t, h, s, "did not create")
	write(archiveOf(t, "conf\nd/job", "app"))
	fails(t, h, s, "through the link "+dest+"/conf")
	if found, err := os.ReadDir(elsewhere); err != nil || len(found) > 0 {
		t.Errorf("root wrote %v, %v", found, err)
	}

	// Links within the directory, and those to files, are harmless.
	if err := os.RemoveAll(dest); err != nil {
		t.Fatal(err)
	}
	write(archiveWith(t, tar.Header{Name: "lib/so", Mode: 0o644, Size: 3}, link("lib64", "lib"), link("sh", "/bin/sh")))
	fails(t, h, s, "did not create")
	write(archiveOf(t, "lib64/other", "sh", "app"))
	run(t, h, s, Changed)
	if text, err := os.ReadFile(filepath.Join(dest, "lib", "other")); string(text) != "lib64/other" {
		t.Errorf("the file below the link has %q, %v", text, err)
	}
}
