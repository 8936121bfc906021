#cloud-config
# User data that makes a new Debian or Ubuntu machine a peerdisco node; see docs/cloud.md.
# Replace the <placeholders> that you need. Write values without quotes or trailing comments.
write_files:
  - path: /etc/peerdisco/first-boot.conf
    permissions: "0600"
    content: |
      # Required: the URL of a wheel, or git+https://HOST/PATH@COMMIT with the full commit hash.
      source=<source>
      # peerdisco's extras, such as data,packages.
      extras=<extras>
      # Other libraries, separated by spaces, such as s3fs pandas==3.*.
      libraries=<libraries>
      # The Python version (default: 3.14), or the URL of a tar file of Python to use instead of uv.
      python=<python>

      # Required: either a secret (openssl rand -hex 32) and seeds (HOST,HOST,...), or a join token.
      # With join=later, the machine installs peerdisco, and then waits for `peerdisco deploy`.
      secret=<secret>
      seeds=<seeds>
      join=<join>

      # Required: the data volume's path in /dev/disk/by-id, its OpenStack ID, or none.
      volume=<volume>
      # Node options, such as --ephemeral or --zone b.
      options=<options>

  # This runs at every boot, so a reboot resumes a setup that has failed.
  - path: /var/lib/cloud/scripts/per-boot/peerdisco
    permissions: "0700"
    content: |
      #!/bin/bash
      set -euo pipefail
      umask 022
      # On Ubuntu, needrestart must not restart services, such as the one that runs this script.
      export HOME=/root DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
      readonly SETTINGS=/etc/peerdisco/first-boot.conf FINISHED=/etc/peerdisco/first-boot.finished
      readonly ROOT=/opt/peerdisco BUILD=/opt/peerdisco/builds/first-boot DATA=/var/lib/peerdisco
      readonly PYTHONS=$ROOT/pythons/first-boot
      readonly VOLUME_WAIT_S=600 APT_WAIT_S=300 ATTEMPTS_MAX=10 RETRY_S=15
      readonly DOWNLOAD_WAIT_S=1800
      source='' extras='' libraries='' python='' secret='' seeds='' join='' volume='' options=''

      fail() {
          echo "peerdisco: $*. Fix this, and then run $0 as root." >&2
          exit 1
      }

      retry() {
          for _ in $(seq $((ATTEMPTS_MAX - 1))); do
              "$@" && return
              sleep $RETRY_S
          done
          "$@" || fail "the step $1 has failed $ATTEMPTS_MAX times; see the output above"
      }

      read_settings() {
          local line number=0
          local name='(source|extras|libraries|python|secret|seeds|join|volume|options)'
          while read -r line || [[ $line ]]; do
              number=$((number + 1))
              [[ $line && $line != \#* ]] || continue
              [[ $line =~ ^$name\ *=\ *(.*)$ ]] || fail "line $number of $SETTINGS is not a setting"
              [[ ${BASH_REMATCH[2]} == "<${BASH_REMATCH[1]}>" ]] ||
                  printf -v "${BASH_REMATCH[1]}" %s "${BASH_REMATCH[2]}"
          done <$SETTINGS
          read -ra requirements <<<"$libraries"
          read -ra arguments <<<"$options"
      }

      check_settings() {
          local library='[[:alnum:]][][[:alnum:]._,*+!<>=~-]*' in="in $SETTINGS"
          [[ $source =~ ^((https?|file)://[^\ ]+\.whl([?#][^\ ]*)?|git\+[^\ ]+@[0-9a-f]{40})$ ]] ||
              fail "source $in must be the URL of a wheel, or git+URL@COMMIT with the full hash"
          [[ $extras =~ ^[a-z,\ ]*$ ]] || fail "extras $in must be names, such as data,packages"
          [[ $libraries =~ ^($library( +|$))*$ ]] ||
              fail "libraries $in must be names with optional versions, such as s3fs pandas==3.*"
          [[ ${python:=3.14} =~ ^(3\.1[45]|(https?|file)://[^\ ]+)$ ]] ||
              fail "python $in must be 3.14, 3.15 or the URL of a tar file"
          [[ ($secret && $seeds && ! $join) || ($join && ! $secret$seeds) ]] ||
              fail "set either secret and seeds, or join (a token, or later), $in"
          [[ $secret =~ ^([0-9a-fA-F]{64})?$ ]] || fail "secret $in must be 64 hexadecimal digits"
          [[ $seeds != *[\ \"\'#]* ]] || fail "seeds $in must be HOST,HOST,... without quotes"
          [[ $volume =~ ^(none|/dev/.+|[0-9a-f]{8}-[0-9a-f-]{27})$ ]] ||
              fail "volume $in must be a path in /dev, an OpenStack volume ID, or none"
          [[ $options != *--data* ]] || fail "options $in cannot contain --data: set volume instead"
          [[ " $options" != *@([\"\']|\ #)* ]] ||
              fail "options $in cannot contain quotes or comments"
      }

      find_volume() {
          local path paths=("$volume")
          # A virtio disk shows only the first 20 characters of its ID.
          [[ $volume == /* ]] || paths=(/dev/disk/by-id/*"${volume:0:20}"*)
          for path in "${paths[@]}"; do
              [[ ! -b $path ]] || { device=$(realpath "$path") && return; }
          done
          return 1
      }

      read_volume_tag() {
          blkid --probe --output value --match-tag "$1" "$device" || true
      }

      mount_volume() {
          mkdir -p $DATA
          local end=$((SECONDS + VOLUME_WAIT_S))
          find_volume || echo "peerdisco: waiting for the volume $volume"
          until find_volume; do
              ((SECONDS < end)) || fail "the volume $volume is not attached after $VOLUME_WAIT_S s"
              sleep 2
          done
          [[ $(findmnt --noheadings --output SOURCE --mountpoint $DATA) -ef $device ]] && return
          if mountpoint -q $DATA || [[ $(ls -A $DATA) ]]; then
              fail "$DATA already contains data, which the volume would hide"
          fi
          if [[ $(read_volume_tag TYPE)/$(read_volume_tag LABEL) != ext4/peerdisco ]]; then
              # Data need not have a known signature, so only a disk full of zeros counts as empty.
              echo "peerdisco: reading all of $device to check that it is empty"
              cmp --silent --bytes "$(blockdev --getsize64 "$device")" "$device" /dev/zero ||
                  fail "$device is not empty, so it was left unchanged. Name another volume in" \
                      "$SETTINGS, or erase this one with: mkfs.ext4 -L peerdisco $device"
              mkfs.ext4 -q -m 0 -L peerdisco "$device" </dev/null
          fi
          # Device names can change at a reboot. With nofail, ssh also starts without the volume.
          local entry
          entry="UUID=$(read_volume_tag UUID) $DATA ext4"
          entry+=" nofail,x-systemd.device-timeout=$VOLUME_WAIT_S 0 2"
          if ! grep -qsxF "$entry" /etc/fstab; then
              ! grep -qs "^[^#]*\s$DATA\s" /etc/fstab || fail "/etc/fstab has another $DATA"
              printf '\n%s\n' "$entry" >>/etc/fstab
          fi
          # Without its volume, the node must not start afresh on the root disk.
          local overrides=/etc/systemd/system/peerdisco.service.d
          mkdir -p $overrides
          printf '[Unit]\nAssertPathIsMountPoint=%s\n' $DATA >$overrides/volume.conf
          systemctl daemon-reload
          mount "$device" $DATA
      }

      install_packages() {
          local packages=(python3-venv curl)
          [[ $source != git+* ]] || packages+=(git gcc python3-dev)
          # Automatic updates may hold the lock, and a power cut may have interrupted dpkg.
          dpkg --configure --pending || true
          apt-get update -q && apt-get install -qy -o DPkg::Lock::Timeout=$APT_WAIT_S \
              --no-install-recommends --no-upgrade "${packages[@]}"
      }

      # pip prints a URL's password in errors, and saves its query in a file that everyone can read.
      hide_credentials() {
          sed -E 's|://[^/ ]*@|://|g; s/\.whl\?([^ "\\]|\\.)*/.whl/g' "$@"
      }

      find_python() {
          local paths=("$PYTHONS"/{.,*}/bin/python3.1[45])
          [[ $python == *://* ]] || paths=({/usr/bin,/usr/local/bin,"$PYTHONS"/*/bin}/python"$python")
          for interpreter in "${paths[@]}"; do
              ! "$interpreter" -c 'import compression.zstd, ensurepip, ssl' 2>/dev/null || return 0
          done
          return 1
      }

      download_python() {
          if [[ $python == *://* ]]; then
              curl --fail --silent --show-error --location --globoff \
                  --max-time $DOWNLOAD_WAIT_S -o $PYTHONS/archive "$python" &&
                  tar --no-same-owner -xf $PYTHONS/archive -C $PYTHONS && rm $PYTHONS/archive
          else
              python3 -m venv --clear $BUILD && $BUILD/bin/pip install --quiet --no-input uv &&
                  $BUILD/bin/uv python install --no-bin --no-cache --install-dir $PYTHONS "$python"
          fi
      }

      install_python() {
          # An interrupted download may have left a part of its files.
          rm -rf $PYTHONS && mkdir -p $PYTHONS && touch $ROOT/lock
          find_python || { download_python && chmod -R a+rX,go-w $PYTHONS && find_python; }
      }

      install_build() {
          "$interpreter" -m venv --clear $BUILD &&
              $BUILD/bin/python -m pip install --quiet --no-input --no-compile --no-cache-dir \
                  "peerdisco[$extras] @ $source" "${requirements[@]}" 2>&1 | hide_credentials &&
              hide_credentials -i $BUILD/lib/*/site-packages/peerdisco-*/direct_url.json
      }

      start_node() {
          $BUILD/bin/python -I -m peerdisco.deploy.first_boot \
              "$extras" "$libraries" "${arguments[@]}" <<<"$join"
      }

      set_up() {
          read_settings
          check_settings
          [[ $volume == none ]] || mount_volume
          retry install_packages
          # A power cut may have left a running node that the last run did not record.
          systemctl stop peerdisco 2>/dev/null || true
          retry install_python
          retry install_build
          id peerdisco &>/dev/null || useradd --system --user-group --no-create-home \
              --home-dir $DATA --shell /usr/sbin/nologin peerdisco
          # The user may have had another ID on the volume's previous machine.
          [[ $volume == none ]] || chown -R peerdisco: $DATA
          if [[ $secret ]]; then
              # Ubuntu's Rust version of `install` cannot replace a file with its standard input.
              (umask 077 && echo "$secret" >/etc/peerdisco/secret)
              chown peerdisco /etc/peerdisco/secret
              arguments+=(--secret-file /etc/peerdisco/secret --seeds "$seeds")
          fi
          retry start_node
      }

      exec 9<"$0"
      flock --nonblock 9 || fail "the setup is already running, so wait until it ends"
      # From now on, `peerdisco deploy` manages the node. A reboot must not undo its changes.
      [[ -e $FINISHED ]] || grep -qs '"setup"' $ROOT/state.json || set_up 9<&-
      [[ -e $FINISHED ]] || { touch $FINISHED && sync; }
