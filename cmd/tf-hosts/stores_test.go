package main

import (
	"archive/zip"
	"encoding/pem"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/servertest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// onEachStore runs a test with a project whose environment has the credentials of a real server.
func onEachStore(t *testing.T, files string, test func(*testing.T, *project, *servertest.Server)) {
	t.Parallel()
	for name, start := range map[string]func(testing.TB) *servertest.Server{"s3": servertest.S3, "postgres": servertest.Postgres} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server, p := start(t), newProject(t, files)
			p.environ, p.more["http_backend"] = append(p.environ, server.Env...), nil
			test(t, p, server)
		})
	}
}

// fresh returns the project on a machine that has never seen its state.
func (p *project) fresh(variables ...string) *project {
	return &project{p.with(append(variables, "BOOTSTRAP_STATE_DIR="+filepath.Join(p.t.TempDir(), "work"))...), p.repo, p.root}
}

// holding has a resource whose creation lasts while the file ~/NAME exists, if the variable hold is NAME.
const holding = `-- hold.tf --
variable "hold" { default = "" }
resource "terraform_data" "hold" {
  triggers_replace = var.hold
  provisioner "local-exec" {
    command = var.hold == "" ? "true" : "touch ~/${var.hold}; while [ -e ~/${var.hold} ]; do sleep 0.1; done"
  }
}
output "hold" { value = var.hold }
`

// whileHeld calls during while cmd applies holding, and returns the error of cmd.
func (p *project) whileHeld(cmd *exec.Cmd, name string, during func()) (err error) {
	p.t.Helper()
	if err := cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	file := filepath.Join(p.dir, name)
	defer func() {
		_ = os.Remove(file) // it is missing only if the test has failed
		err = cmd.Wait()
	}()
	eventually(p.t, 2*time.Minute, "the provisioner", func() bool { _, err := os.Stat(file); return err == nil })
	during()
	return nil
}

func TestSlowPlainTofuSharesAStore(t *testing.T) {
	onEachStore(t, createdOnce+holding, func(t *testing.T, p *project, server *servertest.Server) {
		p.add("-- backend.tf --\nterraform {\n" + server.Backend + "\n}\n")
		p.sh("tofu init; tofu apply -auto-approve; cp -a . ../plain")
		p.want(0, "init")
		p.sh("grep -q backend backend.tf")
		p.want(0, "init", "--take-backend")
		text := readFile(t, filepath.Join(p.dir, "tf-hosts.json"))
		p.more["state"] = regexp.MustCompile(`"state": "(.*)"`).FindStringSubmatch(text)[1] // the rig writes the file for each run
		p.want(0, "plan", "-detailed-exitcode")

		ours, _, stderr := p.command("apply", "-auto-approve", "-var=hold=ours")
		if err := p.whileHeld(ours, "ours", func() {
			p.sh("cd ../plain; tofu plan 2>&1 | grep 'acquiring the state lock'")
		}); err != nil {
			t.Fatalf("%v\n%s", err, stderr)
		}
		if got := p.sh("cd ../plain; tofu output -raw hold"); got != "ours" {
			t.Errorf("plain tofu reads %q", got)
		}

		plain := exec.Command("sh", "-c", `exec "$TF_HOSTS_TOFU" apply -auto-approve -var=hold=plain`)
		plain.Dir, plain.Env = filepath.Join(p.repo, "plain"), append(os.Environ(), p.environ...)
		if err := p.whileHeld(plain, "plain", func() { p.want(tfhosts.ExitLocked, "apply", "-lock-timeout=0s") }); err != nil {
			t.Fatal(err)
		}
		if got := p.fresh().want(0, "output", "-raw", "hold").stdout; got != "plain" {
			t.Errorf("tf-hosts reads %q", got)
		}
		p.wantCreated("prod")
	})
}

func TestSlowStoreWithoutAStateDeploysNothing(t *testing.T) {
	onEachStore(t, createdOnce, func(t *testing.T, p *project, server *servertest.Server) {
		refused := func(p *project, code int, names string, verbs ...string) {
			t.Helper()
			for _, verb := range verbs {
				res := p.want(code, verb)
				if strings.Count(res.stderr, "error:") != 1 || !strings.Contains(res.stderr, names) || strings.Contains(res.stderr, servertest.Secret) {
					t.Errorf("%s does not have one error with %q:\n%s", verb, names, res.stderr)
				}
			}
		}
		p.more["state"] = server.Address
		refused(p, tfhosts.ExitLostState, "--allow new-state", "apply", "plan", "status")
		p.want(0, "apply", "--allow=new-state")
		p.want(0, "doctor")

		mistyped, missing, password := server.Address+"?workspace=typo", server.Address+"typo", "PGPASSWORD"
		remove := `"$(ls /usr/lib/postgresql/*/bin/psql | tail -1)" "$1" -c 'DELETE FROM terraform_remote_state.states'`
		if strings.HasPrefix(server.Address, "s3:") {
			mistyped, missing = strings.Replace(server.Address, "fleet", "typo", 1), strings.Replace(server.Address, "states", "typo", 1)
			password, remove = "AWS_SECRET_ACCESS_KEY", `rm "$(dirname "$AWS_CA_BUNDLE")/data/states/fleet.tfstate"`
		}
		refused(p.fresh(password+"=wrong"), tfhosts.ExitFailed, password, "apply", "status")
		p.more["state"] = missing
		refused(p.fresh(), tfhosts.ExitFailed, "typo", "apply")
		p.more["state"] = mistyped
		refused(p.fresh(), tfhosts.ExitLostState, "typo", "apply")
		p.fresh().want(tfhosts.ExitFailed, "doctor")

		p.more["state"] = server.Address
		p.sh(remove, server.Address)
		refused(p.fresh(), tfhosts.ExitLostState, "state restore", "apply")
		p.want(tfhosts.ExitLostState, "apply", "--allow=new-state")
		p.want(0, "state", "restore")
		p.fresh().want(0, "plan", "-detailed-exitcode")
		p.wantCreated("prod")
	})
}

func TestSlowNewStateOnATerminalAndForceUnlock(t *testing.T) {
	onEachStore(t, holding, func(t *testing.T, p *project, server *servertest.Server) {
		p.more["state"] = server.Address
		for _, c := range []struct {
			answer string
			code   int
		}{{"no", tfhosts.ExitLostState}, {"yes", 0}} {
			if code, shown := p.onTerminal(c.answer, "apply"); code != c.code {
				t.Fatalf("%s: exit %d\n%s", c.answer, code, shown)
			}
		}
		hanging, _, _ := p.command("apply", "-auto-approve", "-var=hold=hanging")
		_ = p.whileHeld(hanging, "hanging", func() { // it may find that its lock is gone
			// A run that is alive would take its lock again at its next check.
			if err := hanging.Process.Signal(syscall.SIGSTOP); err != nil {
				t.Fatal(err)
			}
			defer func() { _ = hanging.Process.Signal(syscall.SIGCONT) }() // otherwise the test hangs
			colleague := p.fresh()
			id := regexp.MustCompile(`force-unlock (\S+)`).FindStringSubmatch(colleague.want(tfhosts.ExitLocked, "refresh", "-lock-timeout=0s").stderr)[1]
			colleague.want(tfhosts.ExitLocked, "force-unlock", "-force", "another")
			colleague.want(0, "force-unlock", "-force", id)
			colleague.want(0, "refresh", "-lock-timeout=0s")
		})
	})
}

func TestSlowEncryptedStateMovesThroughEveryPlace(t *testing.T) {
	moveThroughEveryPlace(t, createdOnce+encrypted)
}

func moveThroughEveryPlace(t *testing.T, files string) {
	t.Parallel()
	bucket, database, p := servertest.S3(t), servertest.Postgres(t), newProject(t, files)
	p.environ = append(append(p.environ, bucket.Env...), database.Env...)
	use := func(address string) {
		p.more["state"], p.more["http_backend"] = nil, nil
		if address == p.address {
			delete(p.more, "http_backend")
		} else if address != "local" {
			p.more["state"] = address
		}
	}
	use("local")
	p.want(0, "apply")
	from := "local"
	for _, to := range []string{bucket.Address, p.address, database.Address, "local", database.Address, bucket.Address, "local"} {
		if to == p.address { // only the new setup file has the password
			use(to)
			p.want(0, "state", "migrate", "--from", from)
		} else {
			p.want(0, "state", "migrate", to)
		}
		use(from)
		if from != "local" {
			p.fresh().want(tfhosts.ExitLostState, "apply")
		}
		p.want(tfhosts.ExitLostState, "apply")
		use(to)
		p.want(0, "plan", "-detailed-exitcode")
		from = to
	}
	p.want(0, "apply")
	p.wantCreated("prod")

	use(strings.Replace(bucket.Address, "fleet", "other", 1))
	p.fresh().want(0, "apply", "--allow=new-state")
	p.want(tfhosts.ExitLostState, "state", "migrate", "--from", "local")
	p.want(tfhosts.ExitLostState, "state", "migrate", "--from", database.Address+"?workspace=typo")
}

// Each way to a store refuses a route on which others could read the credentials, and shows how to allow it.
func TestSlowStoreOnAnotherMachineNeedsVerifiedTLS(t *testing.T) {
	t.Parallel()
	p := newProject(t, createdOnce)
	bucket, database := servertest.PlainS3(t), servertest.Postgres(t)
	p.environ = slices.Concat(p.environ, bucket.Env, database.Env, []string{"PGSSLMODE=", "PGSSLROOTCERT="})
	p.more["http_backend"] = nil
	p.want(0, "apply")
	for _, row := range []struct {
		address, allow string
		code           int
	}{
		{bucket.Address, "TF_HOSTS_ALLOW_PLAIN_HTTP=1", tfhosts.ExitUsage},
		{database.Address, "PGSSLMODE=prefer", tfhosts.ExitFailed},
		{p.address, "TF_HOSTS_ALLOW_PLAIN_HTTP=1", tfhosts.ExitUsage},
	} {
		address := strings.Replace(row.address, "127.0.0.1", servertest.OtherMachine, 1)
		refused := func(code int, args ...string) {
			t.Helper()
			if res := p.tfHosts(args...); res.code != code || !strings.Contains(res.stdout+res.stderr, row.allow) {
				t.Errorf("%s with %s: exit %d, want %d and a hint with %s\n%s%s", args, address, res.code, code, row.allow, res.stdout, res.stderr)
			}
		}
		p.more["state"] = nil
		refused(row.code, "state", "migrate", address)
		refused(row.code, "state", "migrate", "--from", address)
		if tfhosts.IsStore(address) { // TestPasswordIsReadOnTheNetwork has a state server in the setup file
			p.more["state"] = address
			refused(row.code, "apply", "--allow=new-state")
			refused(tfhosts.ExitFailed, "doctor")
			p.fresh(row.allow).want(0, "plan", "--allow=new-state")
		}
	}
}

// Providers such as aws and postgresql read the same variables as the stores, and terraform_remote_state those of a state server. So
// OpenTofu gets them, but they are not in a saved plan, and have no effect on the relay.
func TestSlowCredentialsThatOpenTofuGets(t *testing.T) {
	t.Parallel()
	other := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != testUser || password != testPassword {
			t.Errorf("the other server gets the login of %q", user)
		}
		_, _ = fmt.Fprint(w, `{"version": 4, "serial": 1, "lineage": "n", "outputs": {"o": {"type": "string", "value": "ten"}}}`)
	}))
	defer other.Close()
	p := newProject(t, `-- main.tf --
data "terraform_remote_state" "net" {
  backend = "http"
  config  = { address = "`+other.URL+`" }
}
resource "terraform_data" "env" {
  provisioner "local-exec" { command = "NET=${data.terraform_remote_state.net.outputs.o} env >$HOME/env" }
}
`)
	p.writeFile("ca.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: other.Certificate().Raw})))
	p.more["http_backend"] = map[string]any{"address": p.address}
	passed := []string{"PGPASSWORD=of-postgres", "AWS_SECRET_ACCESS_KEY=of-aws", "TF_HTTP_USERNAME=" + testUser, "TF_HTTP_PASSWORD=" + testPassword}
	p.environ = append(p.environ, "SSL_CERT_FILE="+filepath.Join(p.dir, "ca.pem"))
	saved := filepath.Join(p.dir, "saved")
	p.with(passed...).want(0, "plan", "-out="+saved)
	p.with(passed...).want(0, "apply", saved)
	env := readFile(t, filepath.Join(p.dir, "env"))
	for _, variable := range append(passed, "NET=ten") {
		if !strings.Contains(env, variable) {
			t.Errorf("a provisioner does not get %s", variable)
		}
	}
	archive, err := zip.OpenReader(saved)
	if err != nil {
		t.Fatal(err)
	}
	defer archive.Close()
	if plan, err := fs.ReadFile(archive, "tfplan"); err != nil || strings.Contains(string(plan), testPassword) || strings.Contains(string(plan), "@127.0.0.1") {
		t.Errorf("the plan has a login: %q, %v", plan, err)
	}
}

// Since PostgreSQL 15, users cannot create anything in the schema public.
func TestSlowUserOfASharedDatabase(t *testing.T) {
	t.Parallel()
	server, p := servertest.Postgres(t), newProject(t, createdOnce)
	p.environ, p.more["http_backend"] = append(p.environ, server.Env...), nil
	asAdministrator := func(statements string) {
		p.sh(`"$(ls /usr/lib/postgresql/*/bin/psql | tail -1)" "$1" -c "$2"`, server.Address, statements)
	}
	asAdministrator("CREATE USER ann PASSWORD '" + servertest.Secret + "'; CREATE SCHEMA own AUTHORIZATION ann")
	address := strings.Replace(server.Address, "tester", "ann", 1)

	p.more["state"] = address + "?schema=missing"
	for _, args := range [][]string{{"apply", "--allow=new-state"}, {"apply", "--allow=new-state", "--verbose"}, {"doctor"}} {
		res := p.want(tfhosts.ExitFailed, args...)
		if text := res.stdout + res.stderr; strings.Count(text, "CREATE TABLE") != 1 || strings.Contains(text, "PGPASSWORD") || strings.Contains(text, "-lock=false") {
			t.Errorf("%s does not have the statement as its only advice:\n%s", args, text)
		}
	}

	p.more["state"] = address + "?schema=own"
	p.fresh().want(0, "apply", "--allow=new-state")
	p.sh(`mkdir ../plain; cd ../plain; cp ../infra/main.tf .; echo 'output "by" { value = "tofu" }' >>main.tf
		printf 'terraform {\n backend "pg" {}\n}\n' >backend.tf
		export PG_CONN_STR="$1" PG_SCHEMA_NAME=own PG_SKIP_TABLE_CREATION=true
		tofu init; tofu apply -auto-approve; tofu workspace new second`, address)
	if got := p.fresh().want(0, "output", "-raw", "by").stdout; got != "tofu" {
		t.Errorf("tf-hosts reads %q", got)
	}
	p.wantCreated("prod")
}
