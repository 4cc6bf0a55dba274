//! Writes the address to use in place of one with options that would have no effect.

/// An address without its passwords, in the parts that a correction changes.
#[derive(Clone, PartialEq)]
struct Shown {
    scheme: String,
    /// The login and the hosts, and the path.
    place: String,
    options: Vec<String>,
    fragment: String,
}

/// The corrections of one address.
pub(super) struct Correction {
    /// The address that does what the options say.
    meant: Shown,
    /// The address of the keys that are reached without these options. A database may have its rows there.
    reached: Shown,
}

impl Correction {
    /// Starts from an address without its options. `place` follows the scheme's colon.
    pub fn of(scheme: &str, place: &str, fragment: &str) -> Correction {
        let separator = format!(";{scheme}:");
        let place = Vec::from_iter(place.split(&separator).map(without_password)).join(&separator);
        let shown = Shown { scheme: scheme.into(), place, options: Vec::new(), fragment: fragment.into() };
        Correction { meant: shown.clone(), reached: shown }
    }

    /// Keeps an option, as it was written.
    pub fn keep(&mut self, written: &str, is_password: bool) {
        let name = written.split('=').next().unwrap_or_default();
        let option = if is_password { format!("{name}=PASSWORD") } else { written.into() };
        self.meant.options.push(option.clone());
        self.reached.options.push(option);
    }

    pub fn use_tls(&mut self) {
        for Shown { scheme, place, .. } in [&mut self.meant, &mut self.reached] {
            let kind = ["sentinel", "cluster"].into_iter().find(|kind| scheme.to_ascii_lowercase().ends_with(kind));
            // The hyphen of Lettuce changes the meaning of a login, and so has to stay.
            let joint = if scheme.contains('-') { '-' } else { '+' };
            let secure = kind.map_or("rediss".into(), |kind| format!("rediss{joint}{kind}"));
            *place = place.replace(&format!(";{scheme}:"), &format!(";{secure}:"));
            *scheme = secure;
        }
    }

    pub fn use_prefix(&mut self, written: &str) {
        self.meant.options.push(format!("key-prefix={}", written.split_once('=').unwrap_or_default().1));
    }

    pub fn use_database(&mut self, number: i64, is_unix: bool) {
        if is_unix {
            self.meant.options.retain(|option| !option.starts_with("db="));
            self.meant.options.push(format!("db={number}"));
        } else {
            let hosts = self.meant.place.trim_start_matches('/').split('/').next().unwrap_or_default();
            self.meant.place = format!("//{hosts}/{number}");
        }
    }

    /// The end of an error message.
    pub fn advice(&self) -> String {
        let [meant, reached] = [&self.meant, &self.reached].map(|Shown { scheme, place, options, fragment }| {
            let after = |mark: char, text: &str| if text.is_empty() { String::new() } else { format!("{mark}{text}") };
            format!("{scheme}:{place}{}{}", after('?', &options.join("&")), after('#', fragment))
        });
        if meant == reached {
            return format!("use {meant}");
        }
        format!("use {meant}. But if a database has already run with this address, its rows are at {reached}")
    }
}

fn without_password(place: &str) -> String {
    let Some(rest) = place.strip_prefix("//") else { return place.into() };
    let authority = rest.split('/').next().unwrap_or_default();
    let Some((login, _)) = authority.rsplit_once('@') else { return place.into() };
    // A login of a single word is the password.
    let user = login.find(':').map_or("", |colon| &login[..=colon]);
    format!("//{user}PASSWORD{}", &rest[login.len()..])
}
