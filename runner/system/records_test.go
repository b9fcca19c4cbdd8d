package system

import (
	"os/exec"
	"testing"
)

func TestActivationUnitsFollowWhatTheyNeed(t *testing.T) {
	const script = `systemctl() {
	case ${2#*=}:$5 in
	Requires:sysinit-reactivation.target) echo userborn.service a.mount ;;
	Wants:userborn.service) echo later.service passwords.service tmp.mount ;;
	After:userborn.service) echo tmp.mount passwords.service journal.service ;;
	ActiveState:*) echo active ;;
	esac
}
echo $(activation_units active)`
	got, err := exec.Command("sh", "-c", RecordFunctions+script).Output()
	if want := "passwords.service userborn.service\n"; err != nil || string(got) != want {
		t.Errorf("activation units = %q, %v, want %q", got, err, want)
	}
}
