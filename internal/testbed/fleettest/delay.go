package fleettest

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// maxFrame is the size of a TCP segment that the kernel has not split yet, with the header that
// describes how to split it.
const maxFrame = 10 + 65536 + 64

// inFlight is how many frames can be on the way in one direction. Further frames are dropped, as in
// a full queue. This is enough for 50 ms at 10 Gbit/s.
const inFlight = 4096

// delayLine connects the bridge of the fleet with the bridge of one host, and delays each frame.
// The kernels on which the tests run have no netem.
type delayLine struct {
	taps []*os.File
	wg   sync.WaitGroup
	// arrived is a logical clock: the latest round trip that has reached the host, and the latest that has come back.
	arrived [2]atomic.Int64
}

// startDelay connects two bridges. Each frame takes delay in each direction.
func startDelay(ctx context.Context, delay time.Duration, bridges, taps [2]string) (*delayLine, error) {
	d := &delayLine{}
	for i := range taps {
		tap, err := openTap(taps[i])
		if err != nil {
			return nil, errors.Join(err, d.close())
		}
		d.taps = append(d.taps, tap)
		if _, err := command(ctx, "ip", "link", "set", taps[i], "master", bridges[i], "up"); err != nil {
			return nil, errors.Join(err, d.close())
		}
	}
	d.forward(0, delay)
	d.forward(1, delay)
	return d, nil
}

// openTap creates a network interface that disappears when the process ends.
func openTap(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("opening a network interface for a delay: %w", err)
	}
	ifr, err := unix.NewIfreq(name)
	if err == nil {
		ifr.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, ifr)
	}
	if err == nil {
		err = unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4|unix.TUN_F_TSO6)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("creating the network interface %q: %w", name, err), unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), name), nil
}

// forward copies frames until one of the interfaces is closed. Direction 0 leads to the host.
func (d *delayLine) forward(direction int, delay time.Duration) {
	from, to := d.taps[direction], d.taps[1-direction]
	type frame struct {
		trip int64
		due  time.Time
		data []byte
	}
	queue := make(chan frame, inFlight)
	d.wg.Go(func() {
		defer close(queue)
		buffer := make([]byte, maxFrame)
		for {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			trip := int64(0)
			if saysSomething(buffer[:n]) {
				trip = d.arrived[1-direction].Load() + int64(1-direction)
			}
			select {
			case queue <- frame{trip, time.Now().Add(delay), append([]byte(nil), buffer[:n]...)}:
			default:
			}
		}
	})
	d.wg.Go(func() {
		for f := range queue {
			time.Sleep(time.Until(f.due))
			d.arrived[direction].Store(max(f.trip, d.arrived[direction].Load()))
			_, _ = to.Write(f.data) // a link that is down loses the frame
		}
	})
}

// saysSomething reports whether a frame has TCP over IPv4, with data or the flag SYN.
func saysSomething(frame []byte) bool {
	const ip, shortest = 10 + 14, 10 + 14 + 20 + 20
	if len(frame) < shortest || binary.BigEndian.Uint16(frame[ip-2:]) != unix.ETH_P_IP || frame[ip] != 0x45 || frame[ip+9] != unix.IPPROTO_TCP {
		return false
	}
	tcp := frame[ip+20:]
	return tcp[13]&0x02 != 0 || len(tcp) > 4*int(tcp[12]>>4)
}

func (d *delayLine) close() error {
	var errs []error
	for _, tap := range d.taps {
		errs = append(errs, tap.Close())
	}
	d.wg.Wait()
	return errors.Join(errs...)
}
