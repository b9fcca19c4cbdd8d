package steps

import (
	"maps"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

// salt 30150, 38452, 20931: editing a line changes the mode and owner of the file.
func TestLineKeepsWhatTheFileIsOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("useradd -M l-user || :; rm -rf /srv/line; mkdir /srv/line")
		b.write("/srv/line/l conf", "a=1\nb=2\n", 0o640)
		b.shell("chown l-user:daemon '/srv/line/l conf'; setfattr -n user.note -v kept '/srv/line/l conf' 2>/dev/null || :")
		const nasty = `b=2>&1 /\1 "$x" 'y' %s $(id)`
		s := newStep(t, "line", Values{"path": "/srv/line/l conf", "line": nasty, "regexp": "^b="})
		s.Revision = "00000000000000bb"
		s.Args["on_remove"] = RestoreTarget
		twice(t, b.Host, s)
		if got := b.shell("cat '/srv/line/l conf'; stat -c '%a %U %G' '/srv/line/l conf'"); got != "a=1\n"+nasty+"\n640 l-user daemon" {
			t.Errorf("the file is %q", got)
		}
		// restore brings back the replaced line.
		if err := b.Remove(t.Context(), s); err != nil {
			t.Fatal(err)
		}
		if got := b.shell("cat '/srv/line/l conf'; stat -c '%a %U %G' '/srv/line/l conf'"); got != "a=1\nb=2\n640 l-user daemon" {
			t.Errorf("restored: %q", got)
		}
		// Removing a line, and creating a file.
		twice(t, b.Host, newStep(t, "line", Values{"path": "/srv/line/l conf", "regexp": "^a=", "state": "absent"}))
		fails(t, b.Host, newStep(t, "line", Values{"path": "/srv/line/l none", "line": "x"}), "create = true")
		twice(t, b.Host, newStep(t, "line", Values{"path": "/srv/line/l none", "line": "x", "create": true, "mode": "600"}))
		run(t, b.Host, newStep(t, "line", Values{"path": "/srv/line/l gone", "line": "x", "state": "absent"}), Converged)
		if got := b.shell("cat '/srv/line/l conf' '/srv/line/l none'; stat -c %a '/srv/line/l none'; ls /srv/line/.tf* 2>/dev/null || :"); got != "b=2\nx\n600" {
			t.Errorf("the files are %q", got)
		}
		// A symbolic link to the file stays.
		b.shell("ln -sfn 'l none' /srv/line/l-link")
		twice(t, b.Host, newStep(t, "line", Values{"path": "/srv/line/l-link", "line": "y"}))
		if got := b.shell("readlink /srv/line/l-link; cat '/srv/line/l none'"); got != "l none\nx\ny" {
			t.Errorf("through the link: %q", got)
		}
		fails(t, b.Host, newStep(t, "line", Values{"path": "/srv", "line": "y"}), "a directory")
		// validate refuses the new file.
		fails(t, b.Host, newStep(t, "line", Values{"path": "/srv/line/l none", "line": "bad", "validate": "! grep bad %s"}), "bad")
	})
}

// Removing a line changes nothing else: no line that awk takes for the same number, no end of the file, and no link.
func TestSlowRemovalOfALineOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		for _, row := range []struct{ how, line, regexp, file, left string }{
			{DeleteTarget, "1", "", "1.0\n01\n 1\n1e0\n", "1.0\n01\n 1\n1e0\n"},
			{DeleteTarget, "x=1", "", "a\nb", "a\nb\n"}, // the end came with the line
			{RestoreTarget, "b=2", "^b=", "a\nb=1", "a\nb=1"},
			{RestoreTarget, "b=2", "^b=", "a\r\nb=1\r\nc\r\n", "a\r\nb=1\r\nc\r\n"},
			{DeleteTarget, `\1 & "$x"`, "", "", ""},
		} {
			b.write("/srv/l-away/real", row.file, 0o640)
			b.shell("ln -sfn real /srv/l-away/link")
			args := Values{"path": "/srv/l-away/link", "line": row.line, "on_remove": row.how}
			if row.regexp != "" {
				args["regexp"] = row.regexp
			}
			s := newStep(t, "line", args)
			s.Revision = "00000000000000af"
			b.forget(s)
			run(t, b.Host, s, Changed)
			if err := b.Remove(t.Context(), s); err != nil {
				t.Errorf("%q of %q: %v", row.line, row.file, err)
			}
			got, err := b.real.ReadFile(t.Context(), "/srv/l-away/real")
			if err != nil || got != row.left {
				t.Errorf("%q of %q leaves %q, want %q (%v)", row.line, row.file, got, row.left, err)
			}
			if got := b.shell("readlink /srv/l-away/link; stat -c %a /srv/l-away/real; ls -A /srv/l-away"); got != "real\n640\nlink\nreal" {
				t.Errorf("%q: %q", row.line, got)
			}
		}
	})
}

// ansible 2004; puppet-sysctl 60, 40: white space is "changed" in every run.
// ansible 33974: a broken setting in another file makes the step fail.
func TestSysctlOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("mount -o remount,rw,bind /proc/sys; mount -o remount,rw,bind /proc/sys/net 2>/dev/null || :") // the host's own network alone
		b.write("/etc/sysctl.d/10-broken.conf", "no.such.key = 1\nthis is not a setting\n", 0o644)
		b.write("/etc/sysctl.d/99-later.conf", "net.ipv4.ip_forward=0\n", 0o644)
		b.shell("echo 0 >/proc/sys/net/ipv4/ip_forward")
		s := newStep(t, "sysctl", Values{"name": "net.ipv4.ip_forward", "value": "1", "on_remove": RestoreTarget})
		s.Revision = "00000000000000cc"
		r := twice(t, b.Host, s)
		if r.Values["overridden_by"] != "/etc/sysctl.d/99-later.conf" {
			t.Errorf("overridden_by = %v, want the later file", r.Values["overridden_by"])
		}
		if got := b.shell("cat /proc/sys/net/ipv4/ip_forward /etc/sysctl.d/90-conn3x-net.ipv4.ip_forward.conf"); got != "1\nnet.ipv4.ip_forward = 1" {
			t.Errorf("the host has %q", got)
		}
		if err := b.Remove(t.Context(), s); err != nil {
			t.Fatal(err)
		}
		if got := b.shell("cat /proc/sys/net/ipv4/ip_forward; ls /etc/sysctl.d | grep conn3x || echo none; cat /etc/sysctl.d/10-broken.conf"); got != "0\nnone\nno.such.key = 1\nthis is not a setting" {
			t.Errorf("restored: %q", got)
		}
		ttl := newStep(t, "sysctl", Values{"name": "net.ipv4.ip_default_ttl", "value": "62", "on_remove": DeleteTarget})
		twice(t, b.Host, ttl)
		if err := b.Remove(t.Context(), recorded(t, b.Host, ttl)); err != nil {
			t.Fatal(err)
		}
		if got := b.shell("cat /proc/sys/net/ipv4/ip_default_ttl; ls /etc/sysctl.d | grep default_ttl || echo none"); got != "62\nnone" {
			t.Errorf("after the removal: %q", got)
		}
		twice(t, b.Host, newStep(t, "sysctl", Values{"name": "net.ipv4.tcp_fastopen", "value": "0x403"}))
		twice(t, b.Host, newStep(t, "sysctl", Values{"name": "net.ipv4.ip_local_reserved_ports", "value": "30000-32767,8081,8080"}))
		for _, value := range []string{"4096 131072 6291456", " 4096\t131072  6291456 "} {
			s := newStep(t, "sysctl", Values{"name": "net.ipv4.tcp_rmem", "value": value})
			res := b.Converge(t.Context(), s)
			if res.Err != nil {
				t.Fatal(res.Err)
			}
			run(t, b.Host, s, Converged)
		}
		// A dot in a name, and a parameter that does not exist.
		twice(t, b.Host, newStep(t, "sysctl", Values{"name": "net/ipv4/conf/lo/rp_filter", "value": "2", "persist": false}))
		fails(t, b.Host, newStep(t, "sysctl", Values{"name": "net.nothing.here", "value": "1"}), "ignore_missing")
		twice(t, b.Host, newStep(t, "sysctl", Values{"name": "net.nothing.here", "value": "1", "ignore_missing": true}))
		fails(t, b.Host, newStep(t, "sysctl", Values{"name": "net.ipv4.tcp_rmem", "value": "nonsense", "persist": false}), "sysctl.update")
		gone := newStep(t, "sysctl", Values{"name": "net.nothing.here", "value": "1"})
		removed(t, b.Host, gone)
	})
}

// ansible 12305, 43486, 23937: wait_for ignores its limit, needs IPv6, fails at once.
func TestWaitForOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		run(t, b.Host, newStep(t, "wait_for", Values{"port": int64(22)}), Converged)
		fails(t, b.Host, newStep(t, "wait_for", Values{"port": int64(4), "timeout": "1s", "interval": "100ms"}), "port 4", "1s")
		later := func(name string, args Values, script string) {
			b.shell("systemd-run --quiet --unit " + name + " sh -c '" + script + "'")
			args["interval"], args["timeout"] = "100ms", "1m"
			s := newStep(t, "wait_for", args)
			if res := b.Converge(t.Context(), s); res.Err != nil {
				t.Errorf("%s: %v", name, res.Err)
			}
			run(t, b.Host, s, Converged)
		}
		later("w-path", Values{"path": "/tmp/w it's"}, `sleep 1; touch "/tmp/w it`+"'\\''"+`s"`)
		later("w-text", Values{"path": "/tmp/w-text", "contains": "-x $(id)"}, `echo no >/tmp/w-text; sleep 1; echo "-x \$(id)" >/tmp/w-text`)
		b.shell("touch /tmp/w-gone")
		later("w-gone", Values{"path": "/tmp/w-gone", "state": "absent"}, "sleep 1; rm /tmp/w-gone")
		later("w-check", Values{"command": "test -e /tmp/w-check"}, "sleep 1; touch /tmp/w-check")
		typ, _ := Lookup("wait_for")
		if err := typ.Check(Values{}); err == nil {
			t.Error("a wait without a condition was taken")
		}
	})
}

// The hosts have curl, the wget of GNU, and that of BusyBox.
func TestSlowWaitForURLOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		var asked atomic.Int64
		handler := func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/moved":
				http.Redirect(w, r, "/ok", http.StatusFound)
				return
			case "/later":
				if asked.Add(1) < 4 {
					w.WriteHeader(http.StatusServiceUnavailable)
				}
			case "/down":
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			_, _ = w.Write([]byte("first\nall -x $(id) is well"))
		}
		plain, encrypted := serve(t, b, handler), serve(t, b, handler)
		plain.Start()
		encrypted.StartTLS()
		wait := func(url string, more Values) *Step {
			args := Values{"url": url, "timeout": "2s", "interval": "100ms"}
			maps.Copy(args, more)
			return newStep(t, "wait_for", args)
		}
		run(t, b.Host, wait(plain.URL+"/moved?a=[1]&b='", Values{"body_contains": "-x $(id)"}), Converged)
		run(t, b.Host, wait(plain.URL+"/down", Values{"status_codes": []int64{204, 503}}), Converged)
		run(t, b.Host, wait(encrypted.URL, Values{"skip_tls_verify": true}), Converged)
		twice(t, b.Host, wait(plain.URL+"/later", Values{"timeout": "1m"}))
		fails(t, b.Host, wait(plain.URL+"/down", nil), "503", "2s")
		fails(t, b.Host, wait(plain.URL, Values{"body_contains": "broken"}), "does not contain")
		fails(t, b.Host, wait("http://127.0.0.1:4/", nil), "127.0.0.1:4", "no answer")
		fails(t, b.Host, wait(encrypted.URL, nil), "certificate")
		errorPage := wait(plain.URL+"/down", Values{"status_codes": []int64{503}, "body_contains": "well"})
		if b.real.Name == "busybox" {
			fails(t, b.Host, errorPage, "BusyBox", "install curl")
		} else {
			run(t, b.Host, errorPage, Converged)
		}
	})
}

// ansible 78007, 83018: the restart is reported as done before it happens.
func TestRebootIsDoneWhenTheHostIsBack(t *testing.T) {
	t.Parallel()
	b := realHost(t, "boots")
	// The shutdown is slow.
	unit(b, "s-slow.service", "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true\nExecStop=/bin/sleep 4\n")
	b.shell("systemctl start s-slow")
	id, err := b.real.BootID(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	s := newStep(t, "reboot", Values{"timeout": "2m", "settle_command": "test -e /run/systemd/system"})
	r := run(t, b.Host, s, Changed)
	now, err := b.real.BootID(t.Context())
	if err != nil || now == id {
		t.Fatalf("the boot is %s as before, %v", now, err)
	}
	s.Prior = Values{"boot_id": r.Values["boot_id"], "timeout": "2m", "settle_command": s.Args["settle_command"]}
	run(t, b.Host, s, Converged)
	run(t, b.Host, newStep(t, "reboot", Values{"only_if_required": true}), Converged)
	fails(t, b.Host, newStep(t, "reboot", Values{"command": "true", "timeout": "3s"}), "3s")
	fails(t, NewHost(Config{}), s.again(), "this machine")
}

// ansible 72629, 57768: containers have the boot ID of their kernel.
func TestSlowRestartOfAHostThatSharesItsBootID(t *testing.T) {
	t.Parallel()
	b := realHost(t, "same-id")
	b.write("/etc/shared-boot-id", "11111111-2222-3333-4444-555555555555\n", 0o444)
	unit(b, "s-same.service", "[Unit]\nBefore=ssh.service\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c 'while umount /proc/sys/kernel/random/boot_id; do :; done; mount --bind /etc/shared-boot-id /proc/sys/kernel/random/boot_id'\n[Install]\nWantedBy=multi-user.target\n")
	b.shell("systemctl enable --quiet --now s-same")
	boots := b.real.Boots()
	r := run(t, b.Host, newStep(t, "reboot", Values{"timeout": "2m"}), Changed)
	if err := b.real.WaitBoot(t.Context(), boots+1); err != nil {
		t.Fatal(err)
	}
	if b.real.Boots() != boots+1 || !strings.HasPrefix(r.Values.Text("boot_id"), "11111111-2222-") {
		t.Errorf("after %d boots, %d before, the boot is %v", b.real.Boots(), boots, r.Values["boot_id"])
	}
	// Without a boot ID, nobody could see that the host has restarted. The step fails before it starts.
	b.shell("mount -t tmpfs none /proc/sys/kernel/random")
	fails(t, b.Host, newStep(t, "reboot", Values{"timeout": "5s"}), "reboot")
}

func (s *Step) again() *Step { return &Step{Type: s.Type, Name: s.Name, Args: s.Args} }
