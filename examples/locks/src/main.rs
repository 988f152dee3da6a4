use ovid::prelude::*;

/// One lock. Every grant increments `token`, the fencing token.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Lock {
    owner: Option<String>,
    token: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
enum Command {
    Acquire { lock: String, owner: String, lease_ms: u64 },
    Release { lock: String, token: u64 },
}

impl StateMachine for Lock {
    type Command = Command;
    type Query = ();
    type Reply = Lock;
    const KEY: Option<fn(&Command) -> &str> = Some(|command| match command {
        Command::Acquire { lock, .. } | Command::Release { lock, .. } => lock,
    });

    fn apply(&mut self, command: Command, cx: &mut Context<Command>) -> Lock {
        match command {
            Command::Acquire { lock, owner, lease_ms } if self.owner.is_none() => {
                *self = Lock { owner: Some(owner), token: self.token + 1 };
                cx.schedule(Duration::from_millis(lease_ms), Command::Release { lock, token: self.token });
            }
            Command::Release { token, .. } if token == self.token => self.owner = None,
            _ => {}
        }
        self.clone()
    }

    fn query(&self, (): ()) -> Lock {
        self.clone()
    }
}

ovid::service_main!(
    Simulation::<Lock>::new("locks", include_str!("../locks.json"), |rng| {
        let (lock, owner) = (format!("lock-{}", rng.below(4)), format!("client-{}", rng.below(9)));
        match rng.below(2) {
            0 => Command::Acquire { lock, owner, lease_ms: rng.between(1..=1000) },
            _ => Command::Release { lock, token: rng.below(5) },
        }
    })
    .invariant("tokens never decrease", |step| step.after.token >= step.before.token)
);
