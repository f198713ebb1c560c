package inet

// CompleteDatagram adds what no system call reports of a UDP, raw or ping socket: a shutdown for sending only, and the IPv4
// interfaces that were chosen by index or on an IPv6 socket. Without a reader it adds nothing.
func (r *HiddenReader) CompleteDatagram(fd int, ipv6 bool, shut *Shutdown, devices *Devices) error {
	if r == nil {
		return nil
	}
	at, err := r.structs.Socket(fd)
	if err != nil {
		return err
	}
	sock := r.structs.Struct("sock", at)
	*shut |= Shutdown(sock.Number("sk_shutdown")) & (ShutReceive | ShutSend)
	four := sock.Other("inet_sock", at)
	groups, err := deviceName(uint32(four.Number("mc_index")))
	switch {
	case err != nil:
		return err
	case ipv6:
		devices.Groups4 = groups
		if devices.Any4, err = deviceName(uint32(four.Number("uc_index"))); err != nil {
			return err
		}
	case devices.Groups == "":
		devices.Groups = groups
	}
	return sock.Err()
}
