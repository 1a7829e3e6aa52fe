# The virtual machine's init process. It runs the agent as an unprivileged service, if /disk/flags exists.
set -e
ip link set lo up
ip link set eth0 up
# Without a default route, the machine can reach only QEMU's addresses, such as 10.0.2.2 for the host's 127.0.0.1.
ip address add 10.0.2.15/24 dev eth0
hostname device

printf '%s\n' root:x:0:0::/:/bin/sh coracle:x:1000:1000::/disk/data:/bin/sh > /etc/passwd
chmod 755 /disk
chown 1000:1000 /disk/data /disk/data/release.pub /disk/sensor /dev/hvc0

# The sensor's serial port retains its settings only while it is open.
exec 3< /dev/hvc0
stty raw -echo <&3

# Tests send their commands to this shell.
nc -ll -p 23 -e sh &
echo "machine: booted"

# systemd's default hard limit.
ulimit -n 524288
while [ -e /disk/flags ]; do
    su coracle -c "exec /disk/coracle agent --data-dir /disk/data $(cat /disk/flags)" 3<&- || echo "machine: agent exited with status $?"
    sleep 2
done
wait
