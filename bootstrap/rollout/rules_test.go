package rollout_test

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/model"
)

const fleet = "db1 db2 web1 web2 web3"

func TestRule1WhatHasFailed(t *testing.T) {
	model.Stories(t, fleet, map[string]string{
		"a unit": `
			add * v2-bad; apply => 6 db1; apply => 6 db1`,
		"the login": `
			add * v2-lockout; apply => 6 db1; apply => 6 db1`,
		"a key": `
			key * k-bad; apply => 6 db1; apply => 6 db1
			key * k; apply => 0 db1 | db2 | web1 web2 web3`,
		"a key that was rolled back": `
			key web* k-lockout; apply => 6 web1
			add db* v2; apply => 6 web1`,
		"a host that the release has killed": `
			add * v2-fatal; apply => 6 db1; apply => 6; apply skip-unreachable => 6
			revert * v2-fatal; add * v3; apply => 6 db2 | web1 web2 web3`,
		"an old failure does not count": `
			unhealthy *; add * v2; apply => 0 db1 | db2 web1 web2 web3`,
		"a host that is down stops no other": `
			down db1; add * v2; apply => 6 db2 | web1 web2 web3
			up db1; apply => 0 db1`,
		"a failed node that refuses has not recovered": `
			add * v2-bad; apply => 6 db1
			refuse db1; apply => 6`,
		"an untaint hides no failure": `
			add * v2-lockout; apply => 6 db1
			untaint db1; apply => 6 db1`,
		"an unknown verdict does not count": `
			verdict web3 soft_rebooted; add * v2; apply => 0 db1 | db2 web1 web2 web3`,
	})
}

func TestRule2Order(t *testing.T) {
	model.Stories(t, fleet, map[string]string{
		"a pair has a canary": `
			add db* v2-bad; apply => 6 db1`,
		"a canary has no failed units": `
			unhealthy db1,db2; add * v2-bad; apply => 6 web1`,
		"nodes that are still broken go together": `
			add web* v2-bad; apply max-failures=100% => 6 web1 | web2 web3
			revert * v2-bad; add * v3; apply => 0 web1 web2 web3 | db1 | db2`,
		"nodes that were rolled back go one at a time": `
			add web* v2-bad; apply max-failures=100% => 6 web1 | web2 web3
			undo; apply allow=resume => 6 web1`,
		"so do nodes whose units somebody has repaired": `
			verdict web* degraded; add * v2-bad; apply => 6 web1`,
		"the newest failure first": `
			add * v2; flaky db1,web3; apply on=db1 => 6 db1; apply on=web3 => 6 web3
			apply => 0 web3 | db1 | db2 | web1 web2`,
		"each shared change gets a canary": `
			add web* nginx; add db* pg; apply => 0 web1 | db1 | db2 web2 web3`,
		"a change of one node needs none": `
			add * v2; add web3 own; apply => 0 db1 | db2 web1 web2 web3`,
		"a release that is bad for one role": `
			add web* nginx; add db* pg-bad; apply => 6 web1 | db1
			add * unrelated; apply => 6 db1
			revert db* pg-bad; apply => 0 db1 | web2 | db2 web1 web3`,
		"another node takes the place of a canary": `
			refuse db1,db2; add * v2-bad; apply => 6 web1`,
		"also that of a later canary": `
			refuse db1; add web* nginx; add db* pg; apply => 6 web1 | db2 web2 web3`,
		"hosts on a slow link": `
			late *; add * v2-bad; apply => 6 db1`,
		"the state server is never a canary": `
			add * v2; apply server=db1 => 0 db2 | db1 web1 web2 web3`,
		"this machine comes last": `
			add * v2; apply local=db1 => 0 db2 | web1 web2 web3 | db1`,
		"new machines need no canary": `
			add * v2; apply new=* => 0 db1 db2 web1 web2 web3`,
		"waves replace the canaries": `
			add * v2; apply wave=web3 wave=web* => 0 web3 | web1 web2 | db1 db2`,
		"so do batches, whose size is rounded up": `
			add * v2; apply batch-size=30% => 0 db1 db2 | web1 web2 | web3`,
		"a failed node goes first within its wave": `
			add web2 own-bad; apply => 6 web2
			add * v2; apply wave=db1 => 6 db1 | web2`,
		"a wave waits for a node that is down": `
			down db1; add * v2; apply wave=db1 => 6
			apply wave=db1 skip-unreachable => 6 db2 web1 web2 web3`,
		"also if that node does not change": `
			down db1; add web* v2; apply wave=db1 => 6`,
		"a wave waits for a node that was switched by hand": `
			add * v2; apply on=db1; switch db1 os; apply wave=db1 => 6`,
		"reboots come one by one, or have a canary": `
			kernel web* k2; reboot => 0 web1 | web2 | web3
			kernel web* k3; reboot parallelism=5 => 0 web1 | web2 web3`,
	})
}

func TestRule3NoNodeBeginsAfterAFailure(t *testing.T) {
	model.Stories(t, fleet, map[string]string{
		"max-failures accepts failures, and keeps the canary": `
			add db1 own-bad; add * v2; apply max-failures=1 => 6 db1 | db2 | web1 web2 web3`,
		"the next failure stops the rollout": `
			add * v2-bad; apply max-failures=1 => 6 db1 | db2`,
		"unless all are accepted": `
			add * v2-bad; apply max-failures=100% => 6 db1 | db2 web1 web2 web3`,
		"a key that cuts its host off": `
			key * k-fatal; apply => 6 db1; apply => 6`,
		"it counts in all batches": `
			add * v2-bad; apply batch-size=1 max-failures=2 => 6 db1 | db2 | web1`,
		"a percentage is rounded down": `
			add * v2-bad; apply batch-size=1 max-failures=19% => 6 db1`,
		"a later wave": `
			add web1 own-bad; add * v2; apply wave=db* wave=web1 => 6 db1 db2 | web1`,
		"keys wait, too": `
			add db1 own-bad; key web1 k; apply => 6 db1`,
		"but lost keys are restored": `
			key db* k; apply; losekey db*; add web1 own-bad; apply => 6 web1 | db1 db2`,
		"also on a node that waits for the release": `
			key web1 k; apply; losekey web1; add * v2-bad; apply => 6 db1 | web1; undo => 0 db1`,
		"and this machine": `
			add web1 own-bad; add db1 v2; apply local=db1 => 6 web1`,
		"a bad kernel": `
			kernel * k-lockout; reboot => 6 db1; reboot => 6 db1`,
		"a kernel that kills its host": `
			kernel * k-fatal; reboot => 6 db1; reboot => 6`,
		"no reboot beside a failed node": `
			add web1 own-bad; apply => 6 web1
			kernel db* k; reboot => 6; reboot on=db* => 0 db1 | db2`,
		"a dead host stops no reboot": `
			down db1; kernel db* k; reboot => 6 db2`,
	})
}

func TestRule4RollbackPauses(t *testing.T) {
	model.Stories(t, fleet, map[string]string{
		"an unrelated commit does not bring the release back": `
			add web* v2; apply; undo => 0 web1 web2 web3
			apply => 1; add db1 unrelated; apply => 1; add * os2; apply => 1`,
		"a fix needs one consent, and leaves no node behind": `
			add * v2; apply; undo
			add web* fix; apply allow=resume => 0 web1 | db1 db2 web2 web3
			add db1 later; apply => 0 db1`,
		"a revert needs none, and ends the pause": `
			add * v2; apply; undo
			revert * v2; apply => 0
			add db1 later; apply => 0 db1`,
		"a resume without a fix begins with the failed node": `
			add web* nginx; add db* pg-bad; apply => 6 web1 | db1
			undo => 0 db1 web1; apply allow=resume => 6 db1`,
		"other nodes do not boot into the release": `
			add web1 v2; apply; undo; kernel web1 k; reboot => 0 web1
			kernel db1 k; reboot => 1; reboot allow=resume => 0 db1`,
		"a new key waits": `
			add web1 v2; apply; undo; key db1 k; apply => 1`,
		"--redeploy does not resume": `
			add web1 v2; apply; undo; apply redeploy=web1 => 1`,
		"a host that answers only its deploy": `
			add web1 v2; apply; undo; late web1; add web1 v3; apply => 6`,
	})
}

func TestRule5OnLeavesOut(t *testing.T) {
	model.Stories(t, fleet, map[string]string{
		"a failed node": `
			add db1 own-bad; add * v2; apply => 6 db1
			apply on=!db1 => 0 db2 | web1 web2 web3`,
		"a paused node": `
			add web1 v2; apply; undo; add db* pg; apply on=db* => 0 db1 | db2`,
		"an optional node that is off, even if it has failed": `
			optional db1; add db1 own-bad; apply => 6 db1
			down db1; add web1 v2; apply => 0 web1`,
		"a dead node of an earlier wave": `
			down db1; add * v2; apply wave=db1 on=!db1 => 0 db2 web1 web2 web3`,
	})
}

func TestStopInTheMiddleOfAStage(t *testing.T) {
	model.Stories(t, "n1 n2 n3 n4 n5 n6 n7 n8 n9 n10 n11 n12 n13", map[string]string{
		"the nodes that have not begun stay as they are": `
			add n2 own-bad; add * v2; apply => 6 n1 | n2 n3 n4 n5 n6 n7 n8 n9 n10 n11
			apply => 6 n2`,
	})
}
