package selection_test

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/model"
)

const fleet = "db1 db2 web1 web2 web3"

func TestSelection(t *testing.T) {
	model.Stories(t, fleet, map[string]string{
		"--on": `
			add * v2; apply on=db*,!db1 => 0 db2`,
		"--on-failed selects errors and failures": `
			down db1; add db* v2; apply => 6 db2
			add web1 own-lockout; apply on=web1 => 6 web1
			up db1; revert web1 own-lockout; add * v3; apply on-failed => 0 web1 | db1
			apply on-failed => 0`,
		"--redeploy": `
			switch db* other; apply => 6; apply redeploy=db1 => 6 db1`,
		"--redeploy drifted stays within --on": `
			switch db1,web1 other; apply redeploy=drifted on=web* => 0 web1`,
		"a failed unit is not drift": `
			unhealthy db1; refuse db1; apply redeploy=drifted => 0`,
		"--install-bootloader deploys an unchanged node": `
			switch db1 other; bootloader db1; apply => 0 db1`,
		"--skip-unreachable leaves the node pending": `
			down db1; add db* v2; apply skip-unreachable => 6 db2
			up db1; apply on-failed => 0; apply => 0 db1`,
		"no host answers": `
			down *; add * v2; apply skip-unreachable => 6`,
		"an optional node may be off, unless it is named": `
			optional db1; down db1; add db* v2; apply wave=db1 => 0 db2
			apply on=db1 => 6; up db1; apply => 0 db1`,
	})
}
