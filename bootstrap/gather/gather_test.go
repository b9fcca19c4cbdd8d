package gather_test

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/model"
)

const fleet = "db1 db2 web1 web2 web3"

func TestWhichHostsAreAsked(t *testing.T) {
	model.Stories(t, fleet, map[string]string{
		"all that are selected": `
			switch db1 other; apply => 6; apply on=web* => 0`,
		"an unchanged host that is down only warns": `
			down db1; apply => 0`,
		"without a refresh, not the unchanged ones": `
			switch db1 other; add web1 v2; apply no-refresh => 0 web1`,
		"but those of earlier waves": `
			switch db1 other; add web1 v2; apply no-refresh wave=db1 => 6`,
		"and those that change": `
			add web1 v2; apply; undo; add web1 v3; apply no-refresh => 1`,
		"--on-failed does not pass a pause": `
			down db1; add db* v2; apply => 6 db2
			up db1; undo => 0 db2; apply on-failed => 1`,
		"lost keys return without a canary": `
			key * k; apply; losekey *; apply => 0 db1 db2 web1 web2 web3`,
	})
}
