package remote

import "testing"

func TestPasswordOfThisMachineStaysHere(t *testing.T) {
	t.Parallel()
	p := NewPerson(nil)
	p.remember(localLogin, "mine")
	if password, _ := p.known("ann@web1:22"); password != "" {
		t.Errorf("a host gets %q", password)
	}
	if password, _ := p.known(localLogin); password != "mine" {
		t.Errorf("this machine gets %q, so the user is asked again", password)
	}
}
