package steps

import (
	"os"
	"strings"
	"testing"
)

// readWith reads steps on a host where shell functions replace programs. It also returns the size of the answer.
func readWith(t *testing.T, functions string, steps ...*Step) (readings []Reading, size int) {
	t.Helper()
	q := steps[0].Type.observe(steps)
	b := newBatch()
	b.add(section{script: functions + q.script, args: q.args})
	answers, _, err := b.run(t.Context(), NewHost(Config{}), script{})
	if err == nil {
		readings, err = q.read(answers[0].out)
	}
	if err != nil {
		t.Fatal(err)
	}
	return readings, len(answers[0].out)
}

// Users can change their GECOS field with chfn. The echo of dash turns \n into a line break and \0072 into a colon, so
// that the rest would look like other lines and fields of the answer.
func TestHostUserWritesOutputInHerGECOS(t *testing.T) {
	const host = `getent() { printf '%s\n' "$2:x:1000:1000:\\0072/root\\0072/bin/sh\\nalice|1000|alice:/home/$2:/bin/sh"; }
id() { echo alice; }
`
	steps := []*Step{{Type: userType(), Args: Values{"name": "alice"}}, {Type: userType(), Args: Values{"name": "bob"}}}
	readings, _ := readWith(t, host, steps...)
	for i, r := range readings {
		if want := "/home/" + steps[i].Args.Text("name"); r.Values.Text("home") != want {
			t.Errorf("home %q, want %q", r.Values.Text("home"), want)
		}
	}
}

// Without getent, the hash of the password was not read, and no password looked locked.
func TestLockedPasswordOnAHostWithoutGetent(t *testing.T) {
	const host = `getent() { return 127; }
grep() { case $2 in /etc/passwd) echo ada:x:1000:1000::/home/ada:/bin/sh ;; /etc/shadow) echo 'ada:!$6$a$b:19000:0:99999:7:::' ;; esac; }
id() { echo ada; }
`
	if os.Getuid() != 0 {
		t.Skip("the script reads /etc/shadow as root alone")
	}
	readings, _ := readWith(t, host, &Step{Type: userType(), Args: Values{"name": "ada"}})
	if readings[0].Values["locked"] != true {
		t.Errorf("locked = %v; want true", readings[0].Values["locked"])
	}
}

// The hashes were made with openssl passwd -6, and with crypt(3) of Debian 13.
func TestPasswordMatchesItsHash(t *testing.T) {
	for _, tt := range []struct {
		password, hash string
		want           bool
	}{
		{"s3cret: $x", "$6$tfhostssalt$Lj5Z5M2cue3EtU3tUGbfOpAZ9FpCK6Ay7X6sfHauwzT25F2eBFCHDmZ3FvzkyXS4oCkdtywGNANkns/6uhlC/0", true},
		{"s3cret: $x", "$y$j9T$abcdefghijklmnopqrstu/$pSuagr8cGVG0t.LsnOkfqxudeirJTbQA4f6rl6UBax1", true},
		{"another", "$6$tfhostssalt$Lj5Z5M2cue3EtU3tUGbfOpAZ9FpCK6Ay7X6sfHauwzT25F2eBFCHDmZ3FvzkyXS4oCkdtywGNANkns/6uhlC/0", false},
		{"another", "$y$j9T$abcdefghijklmnopqrstu/$pSuagr8cGVG0t.LsnOkfqxudeirJTbQA4f6rl6UBax1", false},
		{"", "", false},
		{"*", "*", false},
		{"x", "$y$j9T$$", false},
		{"x", "$6$rounds=999999999$salt$x", false},               // without trying
		{"x", hashPassword("x", strings.Repeat("a", 17)), false}, // crypt(3) makes no such hash
	} {
		if got := isPasswordOf(tt.password, tt.hash); got != tt.want {
			t.Errorf("isPasswordOf(%q, %q) = %v", tt.password, tt.hash, got)
		}
	}
}
