"""Settings: read once from flags and environment variables, checked completely, and passed on as values.

Only this package interprets environment variables. A wrong setting stops the process at its start, with a message that
names the variable. Variables have the names that the APIs define; Weft's additions begin with WEFT_.
"""

from weft.config.addresses import (
    every_address,
    is_base_url,
    is_loopback,
    is_own_address,
    is_web_url,
    is_wildcard,
    join_address,
    own_names,
    parse_web_address,
    resolve_host,
    route_from,
    split_address,
)
from weft.config.announcement import Announcement, is_discovery_on, read_announcement, write_announcement
from weft.config.client import (
    coordinator_url,
    coordinator_urls,
    lend_command,
    names_coordinator,
    rdma_choice,
    replicas_of_new_data,
)
from weft.config.coordinator import (
    HEARTBEAT_S,
    RUNTIME_DIR,
    WATCH_INTERVAL_MS,
    CoordinatorSettings,
    Profile,
    check_tokens,
    read_coordinator_settings,
    read_profile,
    unused_settings,
)
from weft.config.credentials import (
    adopt_secret,
    client_token,
    create_secret,
    data_directory,
    find_keyring,
    find_secret,
    is_secret_given,
    joined_directory,
    keyring_directory,
    make_directory,
    read_token_file,
    read_tokens,
    require_secret,
    split_tokens,
)
from weft.config.encryption import ENCRYPTION_FILE, given_encryption, is_encrypted, store_encryption
from weft.config.join_text import (
    Invitation,
    clean_invitation,
    keep_secret,
    parse_invitation,
    parse_secret,
    write_invitation,
    write_invitation_to,
)
from weft.config.keyring_file import SECRET_FILE, keyring_path, locked_directory, read_keyring, update_keyring
from weft.config.known_coordinators import known_coordinators, store_coordinators, with_known_coordinators
from weft.config.machine import (
    MachineSettings,
    node_name,
    read_machine,
    replace_private_file,
    service_user,
    store_machine,
)
from weft.config.native_settings import clean_native_settings
from weft.config.other_user import advice_for_second_user
from weft.config.reading import clean, parse_path, path_of, text_of
from weft.config.secret_files import read_text
from weft.config.service_environment import settings_of, with_whole_paths
from weft.config.tls import TlsSettings, is_tls_set, read_tls
from weft.config.trusted_authorities import read_authorities
from weft.config.unmounted_disk import check_disk, ends_with_container
from weft.config.values import choice_of, count_of, is_set
