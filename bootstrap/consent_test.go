package bootstrap

import (
	"bytes"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestSlowAnswerDoesNotOutliveItsPlan(t *testing.T) {
	t.Parallel()
	r := newRig(t, 0)
	has := func(names string) {
		r.inProject("main.tf", `resource "terraform_data" "r" { for_each = toset(split(" ", "`+names+`")) }`)
	}
	has("keep scratch")
	r.want(0, "apply")
	has("keep")
	var questions []string
	r.configure = func(c *Config) {
		c.AskIfNeeded = func(question string) (bool, error) {
			questions = append(questions, question)
			if len(questions) > 1 {
				return false, nil
			}
			has("keep scratch database")
			r.onMachine("ann").want(0, "apply")
			has("keep")
			return true, nil
		}
	}
	r.want(tfhosts.ExitFailed, "apply")
	if len(questions) != 2 || !strings.Contains(questions[1], "database") || !bytes.Contains(r.state(t), []byte("database")) {
		t.Errorf("the questions were %q, and the state is %s", questions, r.state(t))
	}
}
