package remote

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	// bannerSilence is how long a host must be silent after a banner before it is shown.
	bannerSilence = time.Second
	// longestBanner is how many characters are kept. A host can send banners until the time for the login is up.
	longestBanner = 2000
)

// banner is the text that a host has sent during a login, until the login goes on. An ordinary banner is followed by
// the next packet at once, and is not shown. Tailscale SSH sends a link, and waits until the user has followed it.
type banner struct {
	text string
	stop func()
	wg   sync.WaitGroup
}

// add adds to the text, and shows it if the host stays silent. A link also stops the time limits of ctx.
func (b *banner) add(ctx context.Context, p *Pool, node, more string) {
	text := fmt.Sprintf("%.*s", longestBanner, strings.Join(strings.Fields(b.text+" "+more), " "))
	b.clear()
	ctx, b.stop = context.WithCancel(ctx)
	b.text = text
	b.wg.Go(func() {
		if tfhosts.Sleep(ctx, bannerSilence) != nil {
			return
		}
		p.emit(tfhosts.EventWarning, node, "connect.banner", "the login is waiting: "+tfhosts.Printable(text))
		if strings.Contains(text, "https://") {
			defer hold(ctx)()
			_ = tfhosts.Sleep(ctx, ApprovalLimit) // the login ends it early
		}
	})
}

func (b *banner) clear() {
	if b.text = ""; b.stop != nil {
		b.stop()
	}
	b.wg.Wait()
}

// bannerError is the banner with which a host has ended a login.
type bannerError string

func (e bannerError) Error() string { return "the host's message: " + string(e) }
