package rollback_test

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/model"
)

const fleet = "db1 db2 web1 web2 web3"

func TestUndo(t *testing.T) {
	model.Stories(t, fleet, map[string]string{
		"only the last apply, and only once": `
			add web* v2; apply; add db1 pg; apply; undo => 0 db1; undo => 0`,
		"an apply and all later ones": `
			add web3 good; apply; add db* v2; apply; add db1,web1 v3; apply
			undo before=2 => 0 db1 db2 web1; undo before=2 => 0
			revert * v2; revert * v3; apply => 0`,
		"--last does not guess what a silent host has": `
			add web* v2; apply; add db1 pg; apply; down db1; undo => 6`,
		"a repeat finishes the job": `
			add db* v2; apply; down db1; undo before=1 => 6 db2
			up db1; undo before=1 => 0 db1`,
		"an optional node may be off": `
			optional db1; down db1; add web1 v2; apply; undo => 0 web1`,
		"a retry is the same release": `
			add web* nginx; add db* pg-bad; apply => 6 web1 | db1; apply => 6 db1
			undo => 0 db1 web1`,
		"so is a retry that has succeeded": `
			flaky web3; add * v2; apply => 6 db1 | db2 web1 web2 web3; apply => 0 web3
			undo => 0 db1 db2 web1 web2 web3`,
		"and a commit that is applied in parts": `
			add * v2; apply on=db*; apply; undo => 0 db1 db2 web1 web2 web3`,
		"and a bad fix": `
			add web* nginx; add db* pg-bad; apply => 6 web1 | db1; add db* fix; apply => 6 db1
			undo => 0 db1 web1; revert * nginx; revert * pg-bad; revert * fix; apply => 0`,
		"and a test that an apply has made permanent": `
			add web1 v2; apply; kind web1 test; apply redeploy=web1; verdict web1 deployed; undo => 0 web1`,
		"keys are not undone, and neither is the apply before them": `
			add web1 v2; apply; key db1 k; apply; undo => 1`,
		"an unknown kind": `
			add web1 v2; apply; add db1 v2; apply; kind db1 kexec; undo => 1`,
		"an unknown verdict": `
			add db* v2; apply; verdict db1 soft_rebooted; undo before=1 => 6 db2`,
	})
}
